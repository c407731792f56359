<?xml version="1.0" encoding="utf-8"?>
<zone>
  <service name="ssh"/>
  <port port="7001-7002" protocol="udp"/>
  <icmp-block name="echo-request"/>
  <rule family="ipv4"><source address="172.17.5.0/24"/><drop/></rule>
  <rule family="ipv4" priority="-5"><source address="172.17.5.7"/><port port="7001" protocol="udp"/><accept/></rule>
  <rule family="ipv6"><source address="fd98::2" invert="true"/><port port="7003" protocol="tcp"/><log/><accept/></rule>
  <rule family="ipv4">
    <destination address="172.17.0.1"/>
    <forward-port port="7002" protocol="tcp" to-port="7001" to-addr="198.51.100.2"/>
  </rule>
</zone>
