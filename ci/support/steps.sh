# What `ci/test` and `.ci/run` share. All steps run, even after a failure, and none is left out.
# shellcheck shell=bash

# Test programs catch Ctrl-C themselves, and then the next step would start.
trap 'exit 130' INT

# The steps of the calling script, and those that its user has named. Without names, all are run.
mapfile -t known < <(awk '$1 == "step" { print $2 }' "$0")
wanted=("$@")
[[ ${#wanted[@]} -gt 0 ]] || wanted=("${known[@]}")
for name in "${wanted[@]}"; do
    if [[ " ${known[*]} " != *" $name "* ]]; then
        echo "unknown step '$name'; the steps are: ${known[*]}" >&2
        exit 2
    fi
done

passed=()
failed=()
table=()
# The output of each step.
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
# Tests that this machine cannot run add a line here: see `ci/support/skip`.
export SKIPPED_TESTS=${SKIPPED_TESTS:-$logs/skipped-tests}
touch "$SKIPPED_TESTS"

# Cargo chooses the features of a crate for all packages of a command together. Other packages can
# mean other features, and then the node is built again. So this selection is always the same.
# There are no doctests, and rustdoc would need minutes to find that out.
packages=(--locked --workspace --exclude ci --exclude sim --tests --features seaworthy/profiling)

# The checks look for the binaries in `target`, where they could find old ones.
unset CARGO_TARGET_DIR CARGO_BUILD_TARGET_DIR

# The simulator's profile: `dev` builds quickly, and `sim` runs quickly.
export STORM_PROFILE=${STORM_PROFILE:-dev}

# sim COMMAND ARGUMENT...: runs cargo for the simulator.
# The simulator has its own cfg and target directory, so that the two builds coexist.
sim() {
    local command=$1
    shift
    RUSTFLAGS="${RUSTFLAGS:+$RUSTFLAGS }--cfg madsim" \
        cargo "$command" --locked --profile "$STORM_PROFILE" --target-dir target/sim "$@"
}

storm() { sim run --quiet -p storm -- "$@"; }

# Prints the path of the simulator's binary. Cargo's directory for `dev` has another name.
storm_binary() { echo "$PWD/target/sim/${STORM_PROFILE/dev/debug}/storm"; }

is_wanted() { [[ " ${wanted[*]} " == *" $1 "* ]]; }

# logged NAME COMMAND...: keeps a copy of the output, unless a terminal shows it with progress bars.
logged() {
    [[ -t 1 ]] || exec > >(tee "$logs/$1") 2>&1
    "${@:2}"
}

# step NAME BUDGET COMMAND...: runs one check. BUDGET is its CPU time in seconds, or `-`.
step() {
    local name=$1 budget_s=$2 code=0 times real_s user_s system_s note=
    shift 2
    is_wanted "$name" || return 0

    echo "${GITHUB_ACTIONS:+::group::}== $name: $*"
    times=$(mktemp)
    # A subshell, so that a function stops at its first failing command: `f || ...` would disable
    # errexit.
    set +e
    { TIMEFORMAT='%0R %0U %0S' && time { (set -e; logged "$name" "$@") 2>&3 3>&-; }; } 3>&2 2> "$times"
    code=$?
    set -e
    read -r real_s user_s system_s < <(tail -n 1 "$times")
    rm "$times"
    [[ -z ${GITHUB_ACTIONS:-} ]] || echo "::endgroup::"

    if [[ $code -eq 0 ]]; then
        passed+=("$name")
    else
        failed+=("$name")
        note=FAILED
    fi
    [[ $budget_s == - || $((user_s + system_s)) -le $budget_s ]] || note+=" over its budget"
    table+=("$(printf '%-12s %7d %7d %7s  %s' "$name" "$real_s" $((user_s + system_s)) "$budget_s" "$note")")
    echo "-- $name: exit code $code after $real_s s"
}

# Prints the times. The last line counts steps and skipped tests; the exit code matches it.
finish() {
    # A step has passed only if it has run.
    for name in "${wanted[@]}"; do
        if [[ " ${passed[*]} ${failed[*]} " != *" $name "* ]]; then
            failed+=("$name")
            table+=("$(printf '%-36s  FAILED: did not run' "$name")")
        fi
    done

    # Viewers of long logs show only their end.
    for name in "${failed[@]}"; do
        [[ ! -s $logs/$name ]] || { echo "== the last lines of $name"; tail -n 40 "$logs/$name" | cut -c -300; }
    done
    sort -u "$SKIPPED_TESTS" | cut -c -200
    printf '\n%-12s %7s %7s %7s\n' step 'real s' 'core s' budget
    printf '%s\n' "${table[@]}"

    local skipped
    skipped=$(cut -d ' ' -f 2 "$SKIPPED_TESTS" | sort -u | wc -l)
    echo "${#passed[@]} passed, ${#failed[@]} failed, $skipped tests skipped"
    [[ ${#failed[@]} -eq 0 ]]
}
