// A real cluster in network namespaces, with servers and clients, and the page of its first host.

const { execFileSync, spawn, spawnSync } = require('node:child_process');
const { once } = require('node:events');
const { mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } = require('node:fs');
const { tmpdir } = require('node:os');
const { basename } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');

const { APPLIANCE } = process.env;
const HOSTS = { web1: '10.0.1.11', web2: '10.0.1.12', db1: '10.0.1.21' };
const OTHERS = { backup: '10.0.2.5', laptop: '10.0.9.7', internet: '203.0.113.9' };
const ROUTER = '203.0.113.50';
const ADDRESSES = { ...HOSTS, ...OTHERS };
const SERVER = 'for (const port of [22, 443, 873, 5432, 7300, 9100]) net.createServer(client => client.on("error", () => {}).end()).listen(port)';
/** Its time begins with the connection, because the start of a process can take longer on a busy machine. */
const CLIENT = 'net.connect(process.argv[2], process.argv[1], () => process.exit(0)); setTimeout(() => setImmediate(() => process.exit(1)), 1500)';

/** The standard error of each process stays here after the test. */
const LOGS = 'target/test-logs/test-web';

const shell = line => execFileSync('sh', ['-ec', line]);

/** Repeats until the result is true, and returns it. */
async function eventually(what, ask) {
  for (const end = Date.now() + 60_000; Date.now() < end; await sleep(200)) {
    const result = await ask();
    if (result) return result;
  }
  throw new Error(`waited in vain for ${what}`);
}

class Cluster {
  folder = mkdtempSync(`${tmpdir()}/web-`);
  /** By name. */
  processes = {};

  /** Voters without any policy. */
  static async form(hosts = HOSTS) {
    const cluster = new Cluster();
    process.on('exit', () => cluster.stop());
    shell('ip link add lan type bridge; ip link set lan up; ip address add 10.0.9.8/8 dev lan');
    for (const [name, address] of Object.entries(ADDRESSES)) {
      shell(`ip netns add ${name}; ip link add ${name} master lan up type veth peer name eth0 netns ${name}`);
      shell(`ip netns exec ${name} sh -ec 'ip address add ${address}/32 dev eth0; ip link set lo up; ip link set eth0 up; ip route add default dev eth0'`);
    }
    let join = [];
    for (const [name, address] of Object.entries(hosts)) {
      cluster.startHost(name, ['--advertise-address', address, ...join]);
      const token = await eventually('a token', () => cluster.run(['token', 'create']).stdout.match(/at1\.[^\s'"]+/)?.[0]);
      join = ['--join', `${HOSTS.web1}:6443`, '--token', token];
    }
    const voters = () => JSON.parse(cluster.ctl('cluster status -o json')).members.filter(member => member.role === 'voter' && member.enforcement);
    await eventually('the voters', () => voters().length === Object.keys(hosts).length && cluster.run(['block', '192.0.2.1', '--dry-run']).status === 0);
    return cluster;
  }

  /** Starts the node and the servers of a host. */
  startHost(name, flags) {
    const folders = ['--data-dir', `${this.folder}/${name}`, '--run-dir', `${this.folder}/${name}-run`, '--config', '/dev/null'];
    // With the default timers, the leader loses its office when Chromium takes the CPU.
    const timers = ['--heartbeat-interval', '300ms'];

    this.start(name, 'ip', ['netns', 'exec', name, APPLIANCE, 'run', ...folders, ...timers, '--node-name', name, ...flags]);
    this.start(`${name} server`, 'ip', ['netns', 'exec', name, process.execPath, '-e', SERVER]);
  }

  /** Adds the restricted host kiosk, behind a NAT router with the address ROUTER. Its site may reach port 7300 of the web servers. */
  async addDevice() {
    const inside = (name, lines) => shell(`ip netns exec ${name} sh -ec '${lines.join('; ')}'`);
    shell('ip netns add router; ip netns add kiosk; ip link add router master lan up type veth peer name eth0 netns router');
    inside('router', [`ip address add ${ROUTER}/32 dev eth0`, 'ip link set eth0 up', 'ip route add default dev eth0', 'echo 1 >/proc/sys/net/ipv4/ip_forward']);
    inside('router', ['ip link add site up type veth peer name eth0 netns kiosk', 'ip address add 192.168.1.1/24 dev site']);
    inside('router', ['nft "table ip nat { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }"']);
    inside('kiosk', ['ip address add 192.168.1.5/24 dev eth0', 'ip link set lo up', 'ip link set eth0 up', 'ip route add default via 192.168.1.1']);

    const { token } = JSON.parse(this.ctl('token create --restricted --label role=device --json'));
    this.startHost('kiosk', ['--join', `${HOSTS.web1}:6443`, '--token', token]);
    await eventually('the device', () => this.run(['status', 'kiosk', '-o', 'json']).stdout.includes(ROUTER));

    this.ctl('allow 7300/tcp --from site-of:role=device --to role=web --wait');
    await eventually('the site', () => this.reaches('kiosk', 'web1', 7300));
  }

  start(name, program, parameters, stdout = 'ignore') {
    mkdirSync(LOGS, { recursive: true });
    const log = openSync(`${LOGS}/${basename(process.argv[1], '.js')}.${name}.log`, 'w');

    return (this.processes[name] = spawn(program, parameters, { stdio: ['ignore', stdout, log], env: { ...process.env, TEST_CLOCK_DIR: this.folder } }));
  }

  stop() {
    Object.values(this.processes).forEach(child => child.kill('SIGKILL'));
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }

  /** Stops the processes of hosts while `during` runs. */
  async without(hosts, during) {
    hosts.forEach(name => this.processes[name].kill('SIGSTOP'));
    try {
      await during();
    } finally {
      hosts.forEach(name => this.processes[name].kill('SIGCONT'));
    }

    const check = () => this.run(['cluster', 'check']);
    await eventually('a healthy cluster', () => check().status === 0).catch(error => {
      throw new Error(`${error.message}; the logs are in ${LOGS}:\n${check().stdout}`);
    });
  }

  get socket() {
    return ['--socket', `${this.folder}/web1-run/appliance.sock`];
  }

  run(parameters, input = '', variables = {}) {
    return spawnSync('ip', ['netns', 'exec', 'web1', APPLIANCE, 'ctl', ...this.socket, ...parameters], { input, env: { ...process.env, ...variables }, encoding: 'utf8', maxBuffer: Infinity });
  }

  /** Runs a command that must succeed. `line` is divided at its blanks. */
  ctl(line, { reason, input } = {}) {
    const { status, stdout, stderr } = this.run([...line.split(' '), ...(reason ? ['--reason', reason] : [])], input);
    if (status !== 0) throw new Error(`ctl ${line}: ${stderr}`);
    return stdout;
  }

  /** What a command prints on a terminal. */
  terminal(line) {
    return this.run(line.split(' '), '', { APPLIANCE_OUTPUT: 'pretty' }).stdout;
  }

  /** Applies objects, each given as kind, name and spec. */
  apply(objects, flags = '--wait', reason = '') {
    const object = ([kind, name, spec]) => JSON.stringify({ apiVersion: 'projectcalico.org/v3', kind, metadata: { name, labels: { name } }, spec });
    return this.ctl(`apply -f - ${flags}`, { reason, input: objects.map(object).join('\n---\n') });
  }

  /** Whether a new TCP connection is answered. */
  async reaches(from, to, port) {
    const [code] = await once(spawn('ip', ['netns', 'exec', from, process.execPath, '-e', CLIENT, ADDRESSES[to] ?? to, port], { stdio: 'ignore' }), 'exit');
    return code === 0;
  }

  /** Two web servers and a database with their usual policy. */
  async protect() {
    this.ctl('protect web1 web2 --label role=web --ssh-port 22 --yes', { reason: 'protect the web servers' });
    this.ctl('protect db1 --label role=db --ssh-port 22 --yes', { reason: 'protect the database' });
    this.apply([['GlobalNetworkSet', 'backup', { nets: ['10.0.2.0/24'] }], ['GlobalNetworkSet', 'office', { nets: ['10.0.9.0/24'] }]], '--wait', 'name the networks');
    this.ctl('allow https --to role=web', { reason: 'publish the shop' });
    this.ctl('allow postgresql --from role=web --to role=db', { reason: 'the shop needs its database' });
    this.ctl('allow 873/tcp --from 10.0.2.0/24 --to role=db --wait', { reason: 'nightly backup' });
    this.apply([['StagedGlobalNetworkPolicy', 'no-backup', deny(873)]], '--wait', 'backups move to the new server');
    await this.send();
  }

  /** Connections that are allowed, connections that are denied, and a scan. */
  async send() {
    shell(`ip netns exec internet bash --norc -c 'for port in $(seq 130 140); do echo >/dev/udp/${HOSTS.web1}/$port; done'`);
    const flows = ['internet web1 443', 'web1 db1 5432', 'web2 db1 5432', 'backup db1 873', 'laptop db1 5432', 'db1 web2 9100'];
    await Promise.all(flows.map(flow => this.reaches(...flow.split(' '))));
  }

  /** Starts a trial that cuts the web servers from the database, and returns its name. */
  async startTrial(duration, reason = 'close the database') {
    const started = this.apply([['GlobalNetworkPolicy', 'db-lockdown', deny(5432)]], `--confirm ${duration} --detach --json`, reason);
    await eventually('the trial', async () => !(await this.reaches('web1', 'db1', 5432)));
    return JSON.parse(started).trial;
  }

  /** Moves the timer of a trial forward on all nodes (`dataplane/src/test_clock.rs`). */
  skipTime(trial, seconds) {
    writeFileSync(`${this.folder}/${trial}`, `${seconds}`);
  }

  /** Starts `ctl dashboard`, and returns its address. With a role, it connects from another machine. */
  async dashboard(role, host = 'web1') {
    const connection = role ? ['--kubeconfig', `${this.folder}/${role}`] : ['--socket', `${this.folder}/${host}-run/appliance.sock`];
    if (role) this.ctl(`kubeconfig --role ${role} -o ${connection[1]} --force`);
    const name = `dashboard ${Object.keys(this.processes).length}`;
    const [line] = await once(this.start(name, APPLIANCE, ['ctl', ...connection, 'dashboard', '--no-open'], 'pipe').stdout, 'data');
    return line.toString().trim();
  }
}

const deny = port => ({ order: 10, selector: "role == 'db'", ingress: [{ action: 'Deny', protocol: 'TCP', destination: { ports: [port] } }] });

module.exports = { Cluster, HOSTS, ROUTER, deny, eventually, shell };
