"""The Rust crate `etcd-client`, through its Python binding: building it would need `protoc`."""

import asyncio

from etcd_client import Client, Compare, CompareOp, CondVar, EtcdLockOption, Txn, TxnOp

from servers import Servers


async def keys(client):
    async with client.connect() as etcd:
        ready = CondVar()
        event = asyncio.ensure_future(anext(aiter(etcd.watch_prefix(b"a", ready_event=ready))))
        await ready.wait()
        await etcd.put(b"a", b"1")
        assert bytes((await event).value) == b"1"
        inner = TxnOp.txn(Txn().and_then([TxnOp.put(b"a", b"2")]))
        swap = Txn().when([Compare.value(b"a", CompareOp.EQUAL, b"1")]).and_then([inner])
        assert [(await etcd.txn(swap)).succeeded() for _ in range(2)] == [True, False]
        assert bytes(await etcd.get(b"a")) == b"2"
        await etcd.delete_prefix(b"a")
        assert await etcd.get(b"a") is None


async def count(client):
    for _ in range(5):
        async with client.with_lock(EtcdLockOption(b"lock", 60, 60)) as etcd:
            before = int(bytes(await etcd.get(b"sum") or b"0"))
            await etcd.put(b"sum", b"%d" % (before + 1))


async def main(endpoints):
    clients = [Client([f"http://{one}"]) for one in endpoints]
    # The binding stops its runtime when its last connection ends.
    async with clients[0].connect() as etcd:
        await keys(clients[0])
        await asyncio.gather(*map(count, clients))
        assert bytes(await etcd.get(b"sum")) == b"15"


with Servers() as servers:
    asyncio.run(asyncio.wait_for(main(servers.managers(3)), 120))
