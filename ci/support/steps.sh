# What `ci/test` and `.ci/run` share. All steps run, even after a failure.
# shellcheck shell=bash

# Test programs catch Ctrl-C themselves, and then the next step would start.
trap 'exit 130' INT

# The steps that the caller has named; none means all.
wanted=("$@")
known=$(awk '$1 == "step" { printf "%s ", $2 }' "$0")
for name in "${wanted[@]}"; do
    [[ " $known" == *" $name "* ]] || { echo "unknown step '$name'; the steps are: $known"; exit 2; }
done
# No step starts that could end after this many seconds; the caller may set it.
end_by_s=
# The longest that a step waits for downloads and timeouts, in addition to its CPU time.
waiting_max_s=240
passed=0
failed=()
left_out=()
table=()
# The output of each step.
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
# Tests that this machine cannot run add a line here: see `ci/support/skip`.
export SKIPPED_TESTS=${SKIPPED_TESTS:-$logs/skipped-tests}
touch "$SKIPPED_TESTS"

# Cargo chooses the features of a dependency for all packages of a command together. Other packages
# can mean other features, and then the node is built again. So this selection is always the same.
# There are no doctests, and rustdoc would need minutes to find that out.
packages=(--locked --workspace --exclude ci --exclude sim --tests)

# The simulation build has its own cfg, profile and target directory, so that the two builds do not
# invalidate each other.
sim() {
    local command=$1
    shift
    RUSTFLAGS="${RUSTFLAGS:+$RUSTFLAGS }--cfg madsim" \
        cargo "$command" --locked --profile sim --target-dir target/sim "$@"
}

# logged NAME COMMAND...: keeps a copy of the output, unless a terminal shows it with progress bars.
logged() {
    [[ -t 1 ]] || exec > >(tee "$logs/$1") 2>&1
    "${@:2}"
}

# step NAME BUDGET COMMAND...: runs one check. BUDGET is its CPU time in seconds, or `-`.
step() {
    local name=$1 budget_s=$2 code=0 times real_s user_s system_s note=
    shift 2
    [[ ${#wanted[@]} -eq 0 || " ${wanted[*]} " == *" $name "* ]] || return 0
    # Two slow cores need as long as one fast core.
    if [[ -n $end_by_s ]] && ((SECONDS + budget_s + waiting_max_s > end_by_s)); then
        left_out+=("$name")
        return 0
    fi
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
    if [[ $code -eq 0 ]]; then passed=$((passed + 1)); else failed+=("$name") note=FAILED; fi
    [[ $budget_s == - || $((user_s + system_s)) -le $budget_s ]] || note+=" over its budget"
    table+=("$(printf '%-12s %7d %7d %7s  %s' "$name" "$real_s" $((user_s + system_s)) "$budget_s" "$note")")
    echo "-- $name: exit code $code after $real_s s"
}

# Prints the times. The last line counts steps and skipped tests; the exit code matches it.
finish() {
    # Viewers of long logs show only their end.
    for name in "${failed[@]}"; do
        [[ ! -s $logs/$name ]] || { echo "== the last lines of $name"; tail -n 40 "$logs/$name" | cut -c -300; }
    done
    sort -u "$SKIPPED_TESTS" | cut -c -200
    printf '\n%-12s %7s %7s %7s\n' step 'real s' 'core s' budget
    printf '%s\n' "${table[@]}"
    [[ ${#left_out[@]} -eq 0 ]] ||
        echo "left out to end within $((end_by_s / 60)) minutes: ${left_out[*]}"
    echo "$passed passed, ${#failed[@]} failed, $(cut -d ' ' -f 2 "$SKIPPED_TESTS" | sort -u | wc -l) tests skipped"
    [[ ${#failed[@]} -eq 0 ]]
}
