# Precedes each built-in hook. A hook has `main`, and `look_up`, which is its read-only first part.
set -eu

# The exit code if the provider is unavailable (EX_TEMPFAIL).
UNAVAILABLE=75
# Of a request while the provider is busy.
ATTEMPTS=8

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

unavailable() {
    printf '%s\n' "$*" >&2
    exit $UNAVAILABLE
}

# Sets a variable for each NAME=value line of a file. An error does not show the line: it is secret.
read_settings() {
    number=0
    while read -r line || [ -n "$line" ]; do
        number=$((number + 1))
        case $line in '' | \#*) continue ;; esac

        setting=${line%%=*}
        case $setting in
        "$line" | '' | *[!A-Z_]*) fail "line $number of $1 is not NAME=value" ;;
        esac
        value=$(printf '%s' "${line#*=}" | sed -E "s/^[[:space:]\"']+|[[:space:]\"']+\$//g")
        eval "$setting=\$value"
    done <"$1"
}

# Fails if the provider refuses the settings.
dry_run() {
    trap '[ $? != $UNAVAILABLE ] || exit 0' EXIT
    ATTEMPTS=1
    look_up "$@"
}

# api METHOD PATH [JSON] prints the response. The token stays out of the process list.
api() {
    for attempt in $(seq "$ATTEMPTS"); do
        [ "$attempt" = 1 ] || sleep 1
        response=$(printf 'Authorization: Bearer %s\n' "${TOKEN:?set it in the .conf file}" |
            curl --silent --show-error --max-time 8 --header @- --request "$1" \
                --header 'Content-Type: application/json' ${3:+--data "$3"} \
                --write-out '%{http_code}' "$API_URL$2") || unavailable "$1 $2 has no response"

        body=${response%???}
        status=${response#"$body"}
        case $status in
        2??) printf '%s' "$body" && return ;;
        423 | 429 | 5??) ;;
        *) fail "$1 $2 was refused: $(printf '%s' "$response" | tr -d '\n' | cut -c 1-300)" ;;
        esac
    done
    unavailable "$1 $2 has failed with status $status"
}

# query JSON FILTER [jq options] prints the values that the filter selects, except for null.
query() {
    json=$1 filter=$2
    shift 2
    printf '%s' "$json" | jq --raw-output "$@" "($filter) | values"
}

# Prints the id of this server, from the provider's metadata service.
own_id() {
    curl --silent --show-error --fail --max-time 3 "$METADATA_URL" ||
        unavailable "the metadata service does not respond: is this a server of that provider?"
}

# wait_for_action PATH SUCCESS FAILURE polls an action for some seconds. One that takes longer is
# left to the provider: the hook runs again if the address does not arrive.
wait_for_action() {
    for _ in 1 2 3 4 5 6 7 8; do
        action=$(api GET "$1")
        case $(query "$action" .action.status) in
        "$2") return ;;
        "$3") fail "the provider could not assign the address: $(query "$action" .action.error.message)" ;;
        esac
        sleep 1
    done
}

# Prints the type of the DNS record for an address.
record_type() {
    case $1 in
    *:*) echo AAAA ;;
    *) echo A ;;
    esac
}
