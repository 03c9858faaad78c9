# Sourced by `run` and `suites`: starts three managers.

source ci/compat/kafka/install.sh
# SEAWORTHY names a program that is already built.
if [ -z "${SEAWORTHY:-}" ]; then
    cargo build --locked --quiet -p seaworthy --bin seaworthy
    export SEAWORTHY=$PWD/target/debug/seaworthy
fi
export KAFKA_PORT=${KAFKA_PORT:-19092} PYTHONPATH=$checks PYTHONDONTWRITEBYTECODE=1
KAFKA_DIR=$(mktemp -d)
export KAFKA_DIR
KAFKA_BROKERS=$(python3 -c 'import common; print(common.ADDRESS)')
export KAFKA_BROKERS
trap 'python3 -c "import common; common.kill_all()"; rm -rf "$KAFKA_DIR"' EXIT
python3 -c 'import common; common.start_all()'
