# Assigns a reserved IPv4 address of DigitalOcean to this Droplet. Settings: TOKEN.
API_URL=https://api.digitalocean.com/v2
METADATA_URL=http://169.254.169.254/metadata/v1/id

look_up() {
    address=$1
    [ "$(record_type "$address")" = A ] || fail "only IPv4 addresses are supported"
    droplet=$(own_id)
    current=$(api GET "/reserved_ips/$address")
}

main() {
    look_up "$@"

    # Assigning an address to the Droplet that has it is an error.
    [ "$(query "$current" .reserved_ip.droplet.id)" != "$droplet" ] || return 0

    actions=/reserved_ips/$address/actions
    started=$(api POST "$actions" "{\"type\": \"assign\", \"droplet_id\": $droplet}")
    wait_for_action "$actions/$(query "$started" .action.id)" completed errored
}
