"""The commands of etcdctl that are compared, in the order in which they run."""

from dataclasses import dataclass, field


@dataclass
class Background:
    """A command that runs until it is interrupted, while others run."""

    args: list
    others: list
    pause: float = 1.0


@dataclass
class Command:
    args: object
    # What is entered.
    stdin: str = None
    # Why the output differs; none if it must be the same.
    differs: str = None
    # What later commands need: names, and patterns with the value.
    learns: dict = field(default_factory=dict)
    # Parts that are never the same, and what replaces them.
    varies: list = field(default_factory=list)
    # What is not compared, with the exit code.
    ignores: str = None
    # Later commands need it.
    needed: bool = False

    @property
    def text(self):
        args = self.args.args if isinstance(self.args, Background) else self.args
        text = " ".join(arg.replace("\n", " ") if arg else "''" for arg in args)
        # A table has no bars in its cells.
        return text.replace("|", "\\|")


HEADER = [
    (r'"(cluster_id|member_id|raft_term|leader|raftTerm|raftIndex|raftAppliedIndex)":\d+', r'"\1":0')
]
FIELDS = [(r'"(ClusterID|MemberID|RaftTerm)" : \d+', r'"\1" : 0')]
LEASE = {"lease": r"lease ([0-9a-f]+) granted"}


def c(*args, **options):
    return Command(list(args), **options)


def background(args, *others, pause=1.0, **options):
    return Command(Background(args, [list(one) for one in others], pause), **options)


COMMANDS = [
    # Keys
    c("put", "a", "1"),
    c("put", "a", "2", "--prev-kv"),
    c("put", "b", "1"),
    c("put", "c", "3"),
    c("put", "d/1", "x"),
    c("put", "d/2", "w"),
    c("put", "--ignore-value", "a"),
    c("put", "--ignore-value", "missing"),
    c("put", "--ignore-lease", "a", "3"),
    c("put", "", "x"),
    c("get", "a"),
    c("get", "missing"),
    c("get", "a", "--rev", "4"),
    c("get", "a", "--rev", "999"),
    c("get", "a", "--print-value-only"),
    c("get", "a", "d"),
    c("get", "a", "-w", "json", varies=HEADER),
    c("get", "a", "-w", "fields", varies=FIELDS),
    c("get", "a", "--hex"),
    c("get", "a", "--consistency", "s"),
    c("get", "--prefix", "d/"),
    c("get", "--from-key", "b"),
    c("get", "--prefix", "", "--keys-only", "--sort-by", "modify", "--order", "descend"),
    c("get", "--prefix", "", "--sort-by", "value", "--order", "ascend", "--limit", "2"),
    c("get", "--prefix", "", "--sort-by", "version", "--order", "descend", "--limit", "1"),
    c("get", "--prefix", "", "--sort-by", "create", "-w", "json", varies=HEADER),
    c("get", "--prefix", "", "--limit", "2", "-w", "json", varies=HEADER),
    c("get", "--prefix", "", "--count-only", "-w", "fields", varies=FIELDS),
    c("del", "c", "--prev-kv"),
    c("del", "c"),
    c("del", "--prefix", "d/"),
    # Transactions
    c("txn", stdin='value("a") = "3"\n\nput t yes\nget t\n\nput t no\n\n'),
    c(
        "txn", "-w", "json", stdin='mod("a") > "100"\n\nput t yes\n\nget a\ndel b\n\n',
        ignores="the headers of the steps",
        varies=[*HEADER, (r'"header":\{[^}]*\},?(?=("kvs"|"deleted"))', "")],
    ),
    c("txn", stdin='create("none") = "0"\nversion("a") > "1"\n\nput t 1\n\n\n'),
    c("txn", stdin='value("none") != "x"\n\nput t 2\n\nget t\n\n'),
    c("txn", stdin='\nput t 1\nput t 2\n\n\n'),
    c("txn", stdin='\nput t 1\ndel t\n\n\n'),
    # Leases
    c("lease", "grant", "60", learns=LEASE, needed=True),
    c("lease", "timetolive", "{lease}", varies=[(r"remaining\(\d+s\)", "remaining(..)")]),
    c("put", "--lease", "{lease}", "leased", "1"),
    c("lease", "timetolive", "{lease}", "--keys", varies=[(r"remaining\(\d+s\)", "remaining(..)")]),
    c("get", "leased", "-w", "json", varies=[*HEADER, (r'"lease":\d+', '"lease":0')]),
    c("lease", "list", varies=[(r"\n[0-9a-f]+", "\nID")]),
    c("lease", "keep-alive", "--once", "{lease}"),
    c("lease", "revoke", "{lease}"),
    c("lease", "revoke", "{lease}"),
    c("lease", "timetolive", "{lease}"),
    c("lease", "keep-alive", "--once", "{lease}"),
    c("put", "--lease", "{lease}", "leased", "1"),
    c("lease", "grant", "60", learns=LEASE),
    background(["lease", "keep-alive", "{lease}"]),
    c("lease", "grant", "1", learns=LEASE),
    c("put", "--lease", "{lease}", "leased", "2", "-w", "json", learns={"put": r'"revision":(\d+)'}, varies=HEADER),
    background(["watch", "leased", "--rev", "{put}"], pause=2.5),
    # Watches
    background(["watch", "w"], ["put", "w", "1"], ["del", "w"], ["put", "v", "1"]),
    background(["watch", "w", "--prefix", "--prev-kv"], ["put", "w", "1"], ["put", "w", "2"], ["del", "w"]),
    background(["watch", "a", "--rev", "3"]),
    background(["watch", "", "--prefix", "--rev", "4", "-w", "json"], varies=[*HEADER, (r'"lease":\d+', '"lease":0')]),
    background(["watch", "a", "z", "--rev", "5"]),
    background(
        ["watch", "-i"],
        ["put", "w", "1"],
        ["put", "u", "1"],
        stdin="watch w\nwatch u\nprogress\n",
        # At the end, SIGINT races with the closing of stdin.
        varies=[("Error: [Ee]rror reading watch request line: EOF", "")],
    ),
    background(["watch", "w", "--", "sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE"], ["put", "w", "1"]),
    # Locks and elections
    c("lock", "mutex", "echo", "held"),
    c("lock", "mutex", "--ttl", "5", "sh", "-c", "exit 3"),
    background(["lock", "mutex"], varies=[(r"mutex/[0-9a-f]+", "mutex/ID")]),
    background(["elect", "leader", "p1"], varies=[(r"leader/[0-9a-f]+", "leader/ID")]),
    # Compaction
    c("put", "a", "4"),
    c("compaction", "10"),
    c("compaction", "10"),
    c("compaction", "9999"),
    c("get", "a", "--rev", "9"),
    c("get", "a", "--rev", "10"),
    background(["watch", "a", "--rev", "5"]),
    # Cluster
    c("member", "list", learns={"member": r"^([0-9a-f]+),"}, varies=[(r"(?m)^[0-9a-f]+, ", "ID, "), (r"http://127[^,]*", "URL")], needed=True),
    c("member", "list", "-w", "table", varies=[(r"http://127[^ ]*", "URL"), (r"[|│] +[0-9a-f]+ ", "| ID "), (r"[-+─]+\n?", "-\n"), (r" +", " ")]),
    c("member", "promote", "99"),
    c("member", "remove", "99"),
    c("endpoint", "health", varies=[(r"took = .*", "took")]),
    c(
        "endpoint", "status", "-w", "table",
        differs="Same columns. The version is that of the API, and the sizes are those of our store",
    ),
    c("endpoint", "hashkv", differs="A checksum of the keys: equal on all managers, but not etcd's"),
    c("alarm", "list"),
    c("alarm", "disarm"),
    c("defrag"),
    c("move-leader", "99"),
    # Each side has one member, which leads already.
    c("move-leader", "{member}", varies=[(r"from [0-9a-f]+ to [0-9a-f]+", "from ID to ID")]),
    c(
        "snapshot", "save", "keys.snapshot",
        varies=[(r'\{"level":"info".*\n', "")],
        ignores="the file: it is a [backup](#snapshots)",
    ),
    c("make-mirror", "--help"),
    # Users
    c("user", "list", differs="Refused: users are API keys (`seaworthy api-key`)"),
    c("role", "list", differs="Refused: roles belong to API keys (`seaworthy api-key`)"),
    c("auth", "enable", differs="Refused: use `seaworthy cluster auth`"),
    # Others
    background(["make-mirror", "{other}", "--dest-user", "{other_user}", "--prefix", "mirrored/"], ["put", "mirrored/1", "x"]),
    c("get", "--prefix", "mirrored/"),
    c(
        "check", "perf", ignores="its limits for latencies: this is a debug build",
        varies=[(r"(?s).*(PASS|FAIL): Throughput.*", r"\1: Throughput")],
    ),
    c("del", "--prefix", ""),
    # etcd has no leader after these: the new member does not exist.
    c(
        "member", "add", "n2", "--peer-urls", "http://127.0.0.1:1",
        differs="Refused: managers join with a token (`seaworthy cluster token create --role manager`)",
    ),
    c(
        "member", "update", "{member}", "--peer-urls", "http://127.0.0.1:1",
        differs="Refused: managers announce their addresses themselves",
    ),
    c("version"),
]
