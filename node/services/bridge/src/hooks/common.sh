# Precedes each built-in hook. The hook's settings are read after it, and then its `main` is called.
set -eu

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

# api METHOD PATH [JSON] prints the response. The token stays out of the process list.
api() {
    response=$(printf 'Authorization: Bearer %s\n' "${TOKEN:?set it in the .conf file}" |
        curl --silent --show-error --max-time 8 --header @- --request "$1" \
            --header 'Content-Type: application/json' ${3:+--data "$3"} \
            --write-out '%{http_code}' "$API_URL$2") || fail "$1 $2 has no response"
    case $response in
    *2[0-9][0-9]) printf '%s' "${response%???}" ;;
    *) fail "$1 $2 was refused: $(printf '%s' "$response" | tr -d '\n' | cut -c 1-300)" ;;
    esac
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
        fail "this machine is not a server of this provider"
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
