# Describes the agent, for `Agent::parse`. Changes nothing.
echo "pid=$(systemctl show -p MainPID --value wharfie 2>/dev/null)"
if members=$(timeout 10 wharfie node ls --format json 2>/dev/null); then
    printf '%s\n' "$members" | sed 's/^/member=/'
    id=$(printf '%s\n' "$members" | sed -n 's/.*"ID":"\([0-9a-f]*\)".*"Here":true.*/\1/p')
    timeout 10 wharfie node inspect "$id" 2>/dev/null | sed 's/^/node=/'
fi
