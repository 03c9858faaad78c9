# Points a DNS record to this machine by a dynamic update (RFC 2136), signed with a TSIG key.
# Settings: SERVER, KEY_FILE, PORT, ZONE, PUBLIC_IP, TTL.
PORT=53
TTL=10

main() {
    name=$1 address=${PUBLIC_IP:-$2}
    type=$(record_type "$address")
    : "${SERVER:?set it in rfc2136.conf}" "${KEY_FILE:?set it in rfc2136.conf}"

    # One update is atomic, so the name always has a record.
    nsupdate -v -t 10 -k "$KEY_FILE" <<END
server $SERVER $PORT
${ZONE:+zone $ZONE}
update delete $name. $type
update add $name. $TTL $type $address
send
END
}
