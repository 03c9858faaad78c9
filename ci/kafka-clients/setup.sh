# Sourced by `run` and `suites`: starts three managers, and has the functions that install clients.

checks=$PWD/ci/kafka-clients
installed=$PWD/target/kafka-clients
# SEAWORTHY names a program that is already built.
if [ -z "${SEAWORTHY:-}" ]; then
    cargo build --locked --quiet -p seaworthy --bin seaworthy
    export SEAWORTHY=$PWD/target/debug/seaworthy
fi
export KAFKA_PORT=${KAFKA_PORT:-19092} PYTHONPATH=$checks PYTHONDONTWRITEBYTECODE=1
KAFKA_DIR=$(mktemp -d)
export KAFKA_DIR
trap 'python3 -c "import common; common.kill_all()"; rm -rf "$KAFKA_DIR"' EXIT
python3 -c 'import common; common.start_all()'

# python NAME PACKAGES...: installs packages, prints the interpreter
python() {
    local dir=$installed/$1
    shift
    if [ ! -e "$dir/ready" ]; then
        python3 -m venv "$dir"
        "$dir/bin/pip" --quiet install "$@"
        touch "$dir/ready"
    fi
    echo "$dir/bin/python"
}

# rust ARGUMENTS...: runs cargo in a package that depends on the crate rdkafka. It links the
# librdkafka in the wheel of confluent-kafka, which saves the build of that library.
rust() {
    local dir=$installed/rdkafka library
    python confluent-2.16 confluent-kafka==2.16.2 > /dev/null
    library=$(find "$installed/confluent-2.16/" -name 'librdkafka-*.so.1' | head -1)
    mkdir -p "$dir/lib"
    ln -sf "$library" "$dir/lib/librdkafka.so"
    cat > "$dir/lib/rdkafka.pc" << END
Name: rdkafka
Description: of confluent-kafka
Version: 2.16.2
Libs: -L$dir/lib -lrdkafka
END
    cat > "$dir/Cargo.toml" << END
[workspace]
[package]
name = "with-rdkafka"
edition = "2021"
[[bin]]
name = "with-rdkafka"
path = "$checks/with_rdkafka.rs"
test = false
[profile.dev]
debug = false
[dependencies]
rdkafka = { version = "=0.40.0", default-features = false, features = ["dynamic-linking", "tokio"] }
futures = "0.3"
[dev-dependencies]
anyhow = "1"
backon = { version = "1.5", default-features = false, features = ["std-blocking-sleep"] }
env_logger = { version = "0.11", default-features = false }
log = "0.4"
maplit = "1"
rand = "0.9"
regex = { version = "1", default-features = false, features = ["std", "unicode-perl"] }
rdkafka-sys = { version = "4.11", default-features = false }
tokio = { version = "1", features = ["macros", "rt-multi-thread", "sync", "time"] }
END
    (
        cd "$dir"
        export PKG_CONFIG_PATH=$dir/lib CARGO_TARGET_DIR=$dir/target
        export RUSTFLAGS="-C link-arg=-Wl,-rpath,${library%/*}"
        cargo --quiet "$@"
    )
}
