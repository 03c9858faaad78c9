# Points a DNS record at Cloudflare to this machine. Settings: TOKEN, ZONE_ID, PUBLIC_IP, TTL.
API_URL=https://api.cloudflare.com/client/v4
TTL=60

look_up() {
    name=$1 address=${PUBLIC_IP:-$2}
    case ${PUBLIC_IP:+given}$2 in
    10.* | 192.168.* | 172.1[6-9].* | 172.2[0-9].* | 172.3[01].*)
        fail "$2 is a private address: set PUBLIC_IP in cloudflare.conf"
        ;;
    esac

    type=$(record_type "$address")
    records=/zones/${ZONE_ID:?set it in cloudflare.conf}/dns_records
    list=$(api GET "$records?type=$type&name=$name")
}

main() {
    look_up "$@"

    # An existing record keeps its other settings, such as `proxied`.
    case $(query "$list" '.result | length') in
    0)
        record="\"type\": \"$type\", \"name\": \"$name\", \"ttl\": $TTL"
        api POST "$records" "{$record, \"content\": \"$address\"}"
        ;;
    1)
        id=$(query "$list" '.result[0].id')
        api PATCH "$records/$id" "{\"content\": \"$address\", \"ttl\": $(ttl_of "$list")}"
        ;;
    *) fail "$name has several $type records: delete all but one" ;;
    esac
}

# A proxied record has an automatic TTL, which is written as 1.
ttl_of() {
    query "$1" 'if .result[0].proxied then 1 else $ttl end' --argjson ttl "$TTL"
}
