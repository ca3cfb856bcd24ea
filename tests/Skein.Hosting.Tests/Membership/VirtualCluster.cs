using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Tests.Membership;

/// <summary>
/// A job's real rendezvous, heartbeat and launcher protocols in virtual time. Process groups are not simulated: when one rank ends a
/// generation, the others hear of it a round trip later, as from the failure detector.
/// </summary>
internal sealed class VirtualCluster
{
    private const string Job = "0123456789ab";

    private readonly JobSecret secret = JobSecret.Generate();
    private readonly Dictionary<long, Group> groups = [];
    private readonly List<Task> programs = [];
    private readonly LaunchOptions template;
    private readonly VirtualStore store;

    public VirtualCluster(int nodes, int ranksPerNode, ElasticSize? size, double timeout = 300)
    {
        store = new VirtualStore(Time);
        Nodes = new Node[nodes];
        Workers = new Worker[nodes * ranksPerNode];
        template = new LaunchOptions
        {
            Program = "none",
            Nodes = nodes,
            ProcessesPerNode = ranksPerNode,
            RendezvousHost = "node-0",
            Elastic = size,
            Timeout = TimeSpan.FromSeconds(timeout),
        };
    }

    public VirtualTime Time { get; } = new();

    public Node[] Nodes { get; }

    /// <summary>The latest worker of each number; null until one has started.</summary>
    public Worker[] Workers { get; }

    /// <summary>The faults, generations and messages of node 0, with their times.</summary>
    public List<string> History { get; } = [];

    /// <summary>The number of the latest generation.</summary>
    public long Latest { get; private set; } = -1;

    /// <summary>The holder of the next generation's lease.</summary>
    public int? Decider => store.Read($"{Job}/{Latest + 1}/decider") is { } lease ? (int)Store.ParseCounter(lease.Split(' ')[0]) : null;

    public void Note(string what) => History.Add($"{Time.Now.TotalSeconds:0.0000000} {what}");

    /// <summary>Starts all nodes, evenly over some seconds, and returns the seconds until they have formed the job.</summary>
    public double Start(double spread = 0)
    {
        foreach (int node in Enumerable.Range(0, Nodes.Length)) Time.After(spread * node / Nodes.Length, () => StartNode(node));
        return Settle(Workers.Length);
    }

    public void StartNode(int node) => programs.Add(RunNodeAsync(node));

    public void Restart(int worker) => programs.Add(StartWorkerAsync(worker));

    /// <summary>Kills a worker, whose launcher and peers notice at once.</summary>
    public void Kill(int worker)
    {
        Workers[worker].Process.Kill();
        NodeOf(worker).Rendezvous!.ReportEnded(worker, Workers[worker].Restarts);
        if (Workers[worker].Group is { } group) End(group);
    }

    /// <summary>Cuts a node's power, which tells nobody.</summary>
    public void PowerOff(int node)
    {
        Nodes[node].Process.Kill();
        foreach (int worker in WorkersOf(node)) Workers[worker].Process.Kill();
    }

    public void Freeze(int worker, double seconds)
    {
        Workers[worker].WasFrozen = true;
        Workers[worker].Process.Freeze(seconds);
    }

    public Task<bool> PreemptAsync(int node) => new NodeDeparture(Nodes[node].Rendezvous!, Nodes[node].Options).TryLeaveAsync();

    /// <summary>Runs until so many running workers, and no others, form a generation. Returns the seconds that this took.</summary>
    public double Settle(int ranks)
    {
        TimeSpan start = Time.Now;
        bool isSettled = Time.RunUntil(IsSettled, seconds: 60);
        Assert.Empty(programs.Where(static program => program.IsFaulted).Select(static program => $"{program.Exception}"));
        Assert.True(isSettled, $"no generation of {ranks} ranks after:\n{string.Join('\n', History)}");
        return (Time.Now - start).TotalSeconds;

        bool IsSettled() => groups.GetValueOrDefault(Latest) is { HasEnded: false } group
            && group.Processes.Length == ranks
            && group.Members.Count(static member => member.Process is { IsDead: false, IsFrozen: false }) == ranks;
    }

    private Node NodeOf(int worker) => Nodes[worker / template.ProcessesPerNode];

    private IEnumerable<int> WorkersOf(int node) => Enumerable.Range(node * template.ProcessesPerNode, template.ProcessesPerNode);

    private async Task RunNodeAsync(int number)
    {
        var process = new VirtualProcess(Time);
        LaunchOptions options = template with { NodeRank = number, Clock = process, GivenStore = store.Connect(process) };
        if (number == 0) options = options with { LossSurvived = Note };
        Node node = Nodes[number] = new Node(process, options);
        node.Rendezvous = await NodeRendezvous.JoinAsync(options, secret, Job, CancellationToken.None);
        foreach (int worker in WorkersOf(number)) await StartWorkerAsync(worker);
    }

    private async Task StartWorkerAsync(int number)
    {
        int restarts = template.Elastic is null ? 0 : await NodeOf(number).Rendezvous!.CountStartAsync(number);
        int host = NodeOf(number).Options.NodeRank;
        // A host id on Linux is this long.
        var address = new RankAddress($"{host:x53}", $"10.0.{host / 256}.{host % 256}", 30000 + number);
        Worker worker = Workers[number] = new Worker(new VirtualProcess(Time), number, restarts, address);
        programs.Add(template.Elastic is null ? RunFixedAsync(worker) : RunElasticAsync(worker));
    }

    private async Task RunFixedAsync(Worker worker)
    {
        Generation generation = await Generation.JoinAsync(
            store.Connect(worker.Process), Job, worker.Number, Workers.Length, worker.Address, template.Timeout, CancellationToken.None);
        Admit(worker, generation);
    }

    private async Task RunElasticAsync(Worker worker)
    {
        var options = new ProcessGroupOptions
        {
            Rank = worker.Number,
            Restarts = worker.Restarts,
            WorldSize = Workers.Length,
            JobId = Job,
            Elastic = template.Elastic,
            Timeout = template.Timeout,
            Clock = worker.Process,
            AcceptFewerRanks = worker.Stopping.Token,
        };
        for (Store? earlier = null; ;)
        {
            // As in a real worker, each generation has its own connection and heartbeat, and the earlier ones last until it is formed.
            Store connection = store.Connect(worker.Process);
            var heartbeat = new Heartbeat(connection, Job, worker.Number, options.Timeout, worker.Process, options.WorldSize);
            var meeting = new ElasticRendezvous(connection, options, worker.Address, heartbeat);
            worker.Joining = meeting.JoinAsync(CancellationToken.None);
            Group group = Admit(worker, await worker.Joining);
            if (earlier is not null) await earlier.DisposeAsync();
            earlier = connection;
            if (!group.HasEnded) await TrainAsync(worker, group, new GenerationWatch(meeting, heartbeat, worker.Process));
        }
    }

    private static async Task TrainAsync(Worker worker, Group group, GenerationWatch watch)
    {
        int rank = Array.IndexOf(group.Processes, worker.Number);
        Task lost = watch.AwaitLossAsync(rank, group.Processes.Length, static _ => false, CancellationToken.None);
        Task interrupted = Task.WhenAny(lost, worker.Interrupted.Task);
        if (rank > 0) await interrupted;
        while (!interrupted.IsCompleted && !watch.HasNewcomers) await Task.Delay(TimeSpan.FromMilliseconds(20), worker.Process);
        End(group);
    }

    private Group Admit(Worker worker, Generation generation)
    {
        if (!groups.TryGetValue(generation.Number, out Group? group))
        {
            groups[generation.Number] = group = new Group(generation.Processes, generation.Addresses);
            Latest = Math.Max(Latest, generation.Number);
            Note($"generation {generation.Number} lacks [{string.Join(' ', Enumerable.Range(0, Workers.Length).Except(group.Processes))}]");
            List<Worker> before = groups.GetValueOrDefault(generation.Number - 1)?.Members ?? [];
            IEnumerable<Worker> healthy = before.Where(static member => !member.Process.IsDead && !member.WasFrozen);
            Assert.Empty(healthy.Select(static member => member.Number).Except(group.Processes));
        }

        Assert.True(group.Addresses.SequenceEqual(generation.Addresses), $"generation {generation.Number} has two rosters");
        RankAddress listed = generation.Addresses[Array.IndexOf(generation.Processes, worker.Number)];
        Assert.Equal((worker.Address.Host, worker.Address.Port), (listed.Host, listed.Port));
        Assert.DoesNotContain(generation.Addresses, other => (other.HostId == listed.HostId) != (other.Host == listed.Host));
        group.Members.Add(worker);
        worker.Group = group;
        worker.Interrupted = new TaskCompletionSource();
        return group;
    }

    private static void End(Group group)
    {
        if (group.HasEnded) return;
        group.HasEnded = true;
        foreach (Worker member in group.Members) member.Process.After(member.Process.RoundTrip, member.Interrupted.SetResult);
    }

    public sealed record Node(VirtualProcess Process, LaunchOptions Options)
    {
        public NodeRendezvous? Rendezvous { get; set; }
    }

    public sealed record Worker(VirtualProcess Process, int Number, int Restarts, RankAddress Address)
    {
        /// <summary>Makes the worker accept fewer ranks than the minimum.</summary>
        public CancellationTokenSource Stopping { get; } = new();

        public TaskCompletionSource Interrupted { get; set; } = new();

        public Task<Generation>? Joining { get; set; }

        public Group? Group { get; set; }

        public bool WasFrozen { get; set; }
    }

    public sealed class Group(int[] processes, RankAddress[] addresses)
    {
        public int[] Processes => processes;

        public RankAddress[] Addresses => addresses;

        public List<Worker> Members { get; } = [];

        public bool HasEnded { get; set; }
    }
}
