# Assigns a floating IP of Hetzner Cloud to this server. Settings: TOKEN.
API_URL=https://api.hetzner.cloud/v1
METADATA_URL=http://169.254.169.254/hetzner/v1/metadata/instance-id

look_up() {
    address=$1
    server=$(own_id)

    # An IPv6 floating IP is a network, such as 2001:db8:1:2::/64.
    select='.floating_ips[] | select(.ip as $ip | $ip == $address or
        ($ip | endswith("::/64")) and ($address | startswith($ip | rtrimstr(":/64"))))'
    page=1 found=
    while [ -z "$found" ]; do
        [ -n "$page" ] || fail "the project of this token has no floating IP $address"
        list=$(api GET "/floating_ips?per_page=50&page=$page")
        found=$(query "$list" "first($select)" --arg address "$address")
        page=$(query "$list" .meta.pagination.next_page)
    done
}

main() {
    look_up "$@"
    [ "$(query "$found" .server)" != "$server" ] || return 0

    actions=/floating_ips/$(query "$found" .id)/actions
    started=$(api POST "$actions/assign" "{\"server\": $server}")
    wait_for_action "/actions/$(query "$started" .action.id)" success error
}
