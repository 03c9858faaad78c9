"""The certificates of kubeadm work as the guide says, and kubeadm accepts managers as its external etcd."""

import json
import os
import shutil
import subprocess

from servers import Servers, b64, output, post, url


def kubeadm(*phase, **cluster):
    """Returns what a phase of `kubeadm init` prints."""
    version = output("kubeadm", "version", "--output=short").strip()
    parts = [
        {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}, "nodeRegistration": {"name": "n1"}},
        {"kind": "ClusterConfiguration", "kubernetesVersion": version, "certificatesDir": pki, **cluster},
    ]
    config = "".join(f"---\n{json.dumps({'apiVersion': 'kubeadm.k8s.io/v1beta4', **part})}\n" for part in parts)
    command = ["kubeadm", "init", "phase", *phase, "-v=1", "--config", servers.write("kubeadm.yaml", config)]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, "KUBEADM_INIT_DRYRUN_DIR": servers.dir})
    return done.stdout + done.stderr


with Servers() as servers:
    pki = f"{servers.dir}/pki"
    # `post` uses the certificate that has the name root.
    for name, file in (("ca", "etcd/ca"), ("server", "etcd/server"), ("root", "apiserver-etcd-client")):
        printed = kubeadm("certs", file.replace("/", "-"))
        assert os.path.exists(f"{pki}/{file}.crt"), printed
        for ending in ("crt", "key"):
            shutil.copy(f"{pki}/{file}.{ending}", f"{servers.dir}/{name}.{ending}")
    etcd, endpoints = servers.etcd("certificate"), servers.managers(3, security="certificate")
    post(etcd, "kv/put", key=b64("/registry/a"))
    servers.create_key("kube-apiserver-etcd-client", "--grant=admin:key/")
    servers.seaworthy("kv", "import", url(etcd), *servers.flags("root"))
    assert post(endpoints[0], "kv/range", key=b64("/registry/a"))["count"] == "1"

    external = dict(zip(("caFile", "certFile", "keyFile"), servers.files("root")), endpoints=list(map(url, endpoints)))
    # Other checks may fail: this machine is no node of Kubernetes.
    printed = kubeadm("preflight", "--dry-run", etcd={"external": external})
    assert "external etcd version" in printed and "ExternalEtcd" not in printed, printed
print("kubeadm: as expected")
