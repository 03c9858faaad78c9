# Points a DNS record to this machine by a dynamic update (RFC 2136), signed with a TSIG key.
# Settings: SERVER, KEY_FILE, PORT, ZONE, PUBLIC_IP, TTL.
PORT=53
TTL=10

# update NAME [LINE]... sends one update. A server would silently ignore a record beside a CNAME.
update() {
    name=$1
    shift
    : "${SERVER:?set it in rfc2136.conf}" "${KEY_FILE:?set it in rfc2136.conf}"
    [ -r "$KEY_FILE" ] || fail "cannot read $KEY_FILE"

    output=$(printf '%s\n' "server $SERVER $PORT" ${ZONE:+"zone $ZONE"} \
        "prereq nxrrset $name. CNAME" "$@" send | nsupdate -v -t 10 -k "$KEY_FILE" 2>&1) && return
    case $output in
    *YXRRSET*) fail "$name is a CNAME: delete that record, or use its target" ;;
    *NOTAUTH* | *NOTZONE* | *REFUSED*) fail "$output" ;;
    *) unavailable "$output" ;;
    esac
}

look_up() {
    update "$1"
}

# One update is atomic, so the name always has a record.
main() {
    address=${PUBLIC_IP:-$2}
    type=$(record_type "$address")
    update "$1" "update delete $1. $type" "update add $1. $TTL $type $address"
}
