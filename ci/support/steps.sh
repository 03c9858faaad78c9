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
trap 'stop_background; rm -rf "$logs"' EXIT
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

# Ctrl-C does not reach a step in the background.
stop_background() {
    local pids=${background_pid:-}
    while [[ -n $pids && ! -e $logs/$background.result ]]; do
        local children
        children=$(pgrep -d , -P "$pids") || true
        # shellcheck disable=SC2086
        kill ${pids//,/ } 2> /dev/null || true
        pids=$children
    done
}

is_wanted() { [[ " ${wanted[*]} " == *" $1 "* ]]; }

# logged NAME COMMAND...: keeps a copy of the output, unless a terminal shows it with progress bars.
logged() {
    [[ -t 1 ]] || exec > >(tee "$logs/$1") 2>&1
    "${@:2}"
}

# step NAME BUDGET COMMAND...: runs one check. BUDGET is its CPU time in seconds, or `-`.
# The step that $background names gets only the idle CPU time of the later ones, and ends last.
step() {
    local name=$1 budget_s=$2
    shift 2
    is_wanted "$name" || return 0

    if [[ $name == "${background:-}" && ${#wanted[@]} -gt 1 ]]; then
        echo "== $name: continues beside the next steps"
        (renice -n 19 -p "$BASHPID" > /dev/null; run_step "$name" "$@") > "$logs/$name.later" 2>&1 &
        background_pid=$!
        background_budget_s=$budget_s
    else
        run_step "$name" "$@"
        record_step "$name" "$budget_s"
    fi
}

# run_step NAME COMMAND...: leaves the times and the exit code in a file.
run_step() {
    local name=$1 code
    shift
    echo "${GITHUB_ACTIONS:+::group::}== $name: $*"
    # A subshell, so that a function stops at its first failing command: `f || ...` would disable
    # errexit.
    set +e
    { TIMEFORMAT='%0R %0U %0S' && time { (set -e; logged "$name" "$@") 2>&3 3>&-; }; } 3>&2 2> "$logs/$name.times"
    code=$?
    set -e
    echo "$(tail -n 1 "$logs/$name.times") $code" > "$logs/$name.result"
    [[ -z ${GITHUB_ACTIONS:-} ]] || echo "::endgroup::"
}

record_step() {
    local name=$1 budget_s=$2 real_s user_s system_s code note=
    read -r real_s user_s system_s code < "$logs/$name.result"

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
    if [[ -n ${background_pid:-} ]]; then
        wait "$background_pid" || true
        cat "$logs/$background.later"
        record_step "$background" "$background_budget_s"
    fi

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
