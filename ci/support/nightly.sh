# The command line of `ci/nightly`, and its table of passes. The script that sources this file
# defines a function `check-NAME` for each check, and calls `main` in the root of the repository.
# `caller_dir` is the directory that paths on the command line are relative to.
# shellcheck shell=bash

passes=ci/passes.tsv

say() { echo "nightly: $*" >&2; }
all_checks() { compgen -A function check- | sed 's/^check-//'; }

# --- For checks ----------
# A check runs in a subshell, so these functions report through files in `$state`.

# Whether to run the short form. A check that never asks has only its full form.
is_short() { $wants_short && echo short > "$state/form"; }

# Leaves everything so far, such as a build, out of the recorded minutes.
restart_clock() { date +%s > "$state/began"; }

refuse_to_record() {
    say "$name: a pass will not be recorded, because $1"
    echo "$1" > "$state/refusal"
}

# verify_prebuilt BINARY: refuses to record a pass unless the binary is known to come from this
# checkout's sources. A binary does not know its commit, so this goes by a file beside it.
verify_prebuilt() {
    local binary=$1 changed
    if [[ -f $binary.d ]]; then
        changed=$(first_changed_source "$binary")
        [[ -z $changed ]] || refuse_to_record "$binary was not built from this checkout's $changed"
    elif [[ ! -f $binary.commit ]]; then
        refuse_to_record "$binary has no file .d or .commit beside it that names its sources"
    elif ! git diff --quiet "$(<"$binary.commit")" HEAD -- . ":!$passes"; then
        refuse_to_record "$binary was built from commit $(<"$binary.commit")"
    fi
}

# Cargo lists the sources of a binary in BINARY.d, with absolute paths. Prints the first one that
# has changed since the build, or that differs in this checkout.
first_changed_source() {
    local binary=$1 sources checkout source file
    # shellcheck disable=SC2162 # A backslash escapes a space.
    read -a sources < "$binary.d"
    checkout=$(printf '%s\n' "${sources[@]:1}" | sed -n '0,\|/src-bin/|s|/src-bin/.*||p')

    for source in "$checkout/Cargo.lock" "${sources[@]:1}"; do
        file=${source#"$checkout"/}
        # Generated files follow from the others.
        if [[ $file == /* || $file == target/* || -d $source ]]; then continue; fi
        if [[ $source -nt $binary ]] || ! cmp --silent "$source" "$file"; then
            echo "$file"
            return
        fi
    done
}

# --- The table ----------

# merge_passes TABLE...: adds their rows to the table, which keeps the latest of each existing check
# and form.
merge_passes() (
    local rows table
    exec 9>> "$passes"
    flock 9

    for table in "$@" "$passes"; do
        is_table "$table" || { say "$table is not a table like $passes; nothing was merged"; exit 2; }
    done

    rows=$(
        awk 'FNR > 1' "$@" "$passes" |
            LC_ALL=C sort --stable --field-separator=$'\t' --key=1,2 --key=4,4r |
            awk -F '\t' -v checks=" $(all_checks | xargs) " 'index(checks, " " $1 " ") && !seen[$1, $2]++'
    )
    { print_header; [[ -z $rows ]] || echo "$rows"; } > "$passes"
)

print_header() { printf 'check\tform\tcommit\tdate\tminutes\n'; }

is_table() {
    cmp --silent <(head -n 1 "$1") <(print_header) && awk -F '\t' 'NF != 5 { exit 1 }' "$1"
}

# latest_pass NAME [FORM]: prints its row, if there is one.
latest_pass() {
    awk -F '\t' -v name="$1" -v form="${2:-}" '
        $1 == name && (form == "" || $2 == form) && $4 > latest { latest = $4; row = $0 }
        END { print row }' "$passes"
}

age() {
    [[ -n $1 ]] || { echo never; return; }
    local hours=$((($(date +%s) - $(date --date="$1" +%s)) / 3600))
    if ((hours < 48)); then echo "$hours h"; else echo "$((hours / 24)) days"; fi
}

list_stale() {
    local layout='%-18s %-6s %-13s %-9s %s\n' name form commit date full_date
    printf "$layout" CHECK FORM COMMIT AGE 'AGE OF THE FULL FORM'

    for name in $(all_checks); do
        read -r _ form commit date _ <<< "$(latest_pass "$name")"
        read -r _ _ _ full_date _ <<< "$(latest_pass "$name" full)"
        # The first field is only the sort key.
        printf "%s\t$layout" "$date" "$name" "${form:--}" "${commit:--}" "$(age "$date")" "$(age "$full_date")"
    done | LC_ALL=C sort | cut --fields=2-
}

# --- Running checks ----------

# Whether the checkout differs from a commit in anything but the table.
differs_from() {
    ! git diff --quiet "$1" -- . ":!$passes" ||
        [[ -n $(git ls-files --others --exclude-standard) ]]
}

# Runs the check `$name`, records a pass, and adds a line to `results`.
run_check() {
    local state=$scratch/$name commit code form minutes
    rm -rf "$state"
    mkdir "$state"
    echo full > "$state/form"
    restart_clock
    commit=$(git rev-parse --short=12 HEAD)
    if differs_from "$commit"; then
        refuse_to_record "there are uncommitted changes: $(git status --short | head -n 3 | tr '\n' ' ')"
    fi

    # A subshell, so that the check stops at its first failing command: `check || ...` would
    # disable errexit.
    set +e
    (set -e; "check-$name")
    code=$?
    set -e

    form=$(<"$state/form")
    minutes=$((($(date +%s) - $(<"$state/began") + 59) / 60))
    if ((code != 0)); then
        has_failed=true
        results+=("$name ($form): FAILED with exit code $code after $minutes min")
        return
    fi

    if [[ ! -e $state/refusal ]] && differs_from "$commit"; then
        refuse_to_record "the checkout changed while the check ran"
    fi
    if [[ -e $state/refusal ]]; then
        results+=("$name ($form): passed in $minutes min; not recorded, because $(<"$state/refusal")")
        return
    fi

    print_header > "$state/pass"
    printf '%s\t%s\t%s\t%s\t%s\n' "$name" "$form" "$commit" "$(date --utc +%FT%RZ)" "$minutes" >> "$state/pass"
    merge_passes "$state/pass"
    results+=("$name ($form): passed in $minutes min; recorded in $passes")
}

# All checks run, even after a failure.
run_checks() {
    local name results=() has_failed=false result
    (($# > 0)) || usage
    for name; do
        declare -F "check-$name" > /dev/null || { say "unknown check '$name'"; usage; }
    done

    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    # Test programs catch Ctrl-C themselves, and then the next check would start.
    trap 'exit 130' INT
    for name; do
        say "running $name"
        run_check
    done

    for result in "${results[@]}"; do say "$result"; done
    ! $has_failed
}

usage() {
    echo "usage: ci/nightly [--short] NAME... | --list | --stale | --merge TABLE..." >&2
    exit 2
}

main() {
    local wants_short=false
    case ${1:-} in
        --list) all_checks ;;
        --stale) list_stale ;;
        --merge)
            (($# > 1)) || usage
            local tables
            mapfile -t tables < <(cd "${caller_dir:-.}" && realpath --canonicalize-missing "${@:2}")
            merge_passes "${tables[@]}"
            ;;
        --short)
            wants_short=true
            run_checks "${@:2}"
            ;;
        *) run_checks "$@" ;;
    esac
}
