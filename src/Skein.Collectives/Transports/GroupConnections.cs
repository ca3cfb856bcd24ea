using Skein.Collectives.Membership;
using Skein.Collectives.Native;
using Skein.Collectives.Transports.Emulated;
using Skein.Collectives.Transports.Mpi;
using Skein.Collectives.Transports.SharedMemory;
using Skein.Collectives.Transports.Tcp;

namespace Skein.Collectives.Transports;

/// <summary>The connections of the ranks of one group: the transport that was chosen and what runs on it.</summary>
internal sealed class GroupConnections : IDisposable
{
    /// <summary>
    /// The bytes of a chunk: about what the second cache level holds. Smaller chunks stay dirty in the writer's cache, where
    /// reading them is slow.
    /// </summary>
    private const int StagingBytes = 1024 * 1024;

    // On a single core no peer runs meanwhile, and ranks that wait would only yield to each other.
    private static readonly int CrowdedYields = Environment.ProcessorCount > 1 ? 64 : 0;

    private static readonly long InlineSpinTicks = Stopwatch.Frequency / 500;
    private static readonly long BackgroundSpinTicks = Stopwatch.Frequency / 200_000;

    private readonly SpinWaiter patience;
    private readonly SharedSegment? segment;

    private GroupConnections(
        Communicator communicator, string context, int[] members, Transport transport, Transport messages,
        SharedSegment? segment, SharedLayout? layout)
    {
        Transport = transport;
        Messages = messages;
        this.segment = segment;
        // The job's other groups want the cores too.
        string host = communicator.Addresses[communicator.Rank].HostId;
        IsCrowded = communicator.Addresses.Count(address => address.HostId == host) > Environment.ProcessorCount;
        patience = new SpinWaiter(communicator, IdOf(context), context, members, transport) { Yields = IsCrowded ? CrowdedYields : 0 };
        Links = new Links(transport, patience, members, communicator.Options.Timeout);
        All = [.. Enumerable.Range(0, members.Length)];
        if (transport is SharedMemoryTransport shared)
        {
            Regions = new SharedRegions(members.Length);
            Direct = new DirectMemory(shared, layout!, Regions, patience, members);
        }
    }

    public Transport Transport { get; }

    /// <summary>A second set of streams, for messages between two ranks, which keep no order with the collectives.</summary>
    public Transport Messages { get; }

    public Links Links { get; }

    /// <summary>The ranks of the group: 0, 1, 2, …</summary>
    public int[] All { get; }

    /// <summary>Not null when all ranks share memory.</summary>
    public DirectMemory? Direct { get; }

    public SharedRegions? Regions { get; }

    /// <summary>True when this host has more ranks of the job than cores, so that who spins takes a core from another.</summary>
    public bool IsCrowded { get; }

    public long BytesSent => Links.BytesSent + (Direct?.BytesSent ?? 0);

    /// <summary>A number for the group that is the same on all its ranks (FNV-1a of its name).</summary>
    public static uint IdOf(string context)
    {
        uint hash = 2166136261;
        foreach (char c in context) hash = (hash ^ c) * 16777619;
        return hash;
    }

    public static async Task<GroupConnections> ConnectAsync(Communicator communicator, string context, int[] members)
    {
        int rank = Array.IndexOf(members, communicator.Rank);
        string host = communicator.Addresses[communicator.Rank].HostId;
        bool[] local = Array.ConvertAll(members, member => communicator.Addresses[member].HostId == host);
        int locals = local.Count(isLocal => isLocal);
        TransportKind kind = communicator.Options.Transport;
        if (kind is TransportKind.SharedMemory or TransportKind.InProcess && locals < members.Length)
        {
            int other = members[Array.IndexOf(local, false)];
            throw new RendezvousException(
                $"the shared-memory transport needs all ranks on one host, but rank {other} is not on the host of rank "
                + $"{communicator.Rank}; use auto or tcp");
        }

        if (kind == TransportKind.Tcp || (kind == TransportKind.Auto && locals == 1))
        {
            return new GroupConnections(
                communicator, context, members, Tcp(communicator, context, members, rank),
                Tcp(communicator, $"{context}/messages", members, rank), null, null);
        }

        if (kind == TransportKind.Mpi)
        {
            OpenMpi mpi = MpiRendezvous.Join(communicator.Options);
            int tag = await MpiTagAsync(communicator, context, members[0], mpi.LargestTag).ConfigureAwait(false);
            return new GroupConnections(
                communicator, context, members, new MpiTransport(rank, members, mpi, tag), new MpiTransport(rank, members, mpi, tag + 1),
                null, null);
        }

        (SharedSegment segment, SharedLayout layout) = await MapAsync(communicator, context, members, local).ConfigureAwait(false);
        int next = 0;
        int[] slots = Array.ConvertAll(local, isLocal => isLocal ? next++ : -1);
        string name = kind == TransportKind.InProcess ? "in-process" : "shm";
        var transport = new SharedMemoryTransport(rank, slots, segment, layout, 0, name);
        var messages = new SharedMemoryTransport(rank, slots, segment, layout, 1, name);
        return locals == members.Length
            ? new GroupConnections(communicator, context, members, transport, messages, segment, layout)
            : new GroupConnections(
                communicator, context, members,
                new RoutedTransport(transport, Tcp(communicator, context, members, rank), local),
                new RoutedTransport(messages, Tcp(communicator, $"{context}/messages", members, rank), local),
                segment, layout);
    }

    /// <summary>Prepares for a collective, before each; <paramref name="inline"/> when the caller's thread runs it.</summary>
    public void Begin(in CallSignature signature, bool inline)
    {
        patience.Call = signature;
        Transport.ShowCore();
        // A caller that waits itself has nothing better to do than to spin; a background thread would take the core
        // from the computation that it runs beside.
        patience.SpinTicks = IsCrowded ? 0 : inline ? InlineSpinTicks : BackgroundSpinTicks;
        if (signature.Sequence == 1) PrepareNeighbours();
        Links.Begin(signature);
    }

    /// <summary>A collective has ended, and with it whatever it waited for.</summary>
    public void End() => patience.Progressed();

    /// <inheritdoc cref="SpinWaiter.InGroup"/>
    public string InGroup(string call) => patience.InGroup(call);

    /// <summary>Closes the shared memory's file. To be called once all ranks are connected.</summary>
    public void Seal() => segment?.Seal();

    public void Dispose()
    {
        Links.Dispose();
        Transport.Dispose();
        Messages.Dispose();
        Regions?.Dispose();
        segment?.Dispose();
    }

    /// <summary>Connects to the ranks 1, 2, 4, … places ahead, which a new group's barrier would reach one after another.</summary>
    private void PrepareNeighbours()
    {
        List<int> peers = [];
        for (int distance = 1; distance < All.Length; distance *= 2) peers.Add((Links.Rank + distance) % All.Length);
        Links.Prepare([.. peers]);
    }

    /// <summary>A pair of tags that no other group of the job uses.</summary>
    private static async Task<int> MpiTagAsync(Communicator communicator, string context, int leader, int largest)
    {
        string key = $"{communicator.Name}/{context}/tag";
        if (communicator.Rank == leader)
        {
            long made = await communicator.Store!.AddAsync($"{communicator.Name}/tags", 2).ConfigureAwait(false);
            await communicator.Store.SetAsync(key, BitConverter.GetBytes(made)).ConfigureAwait(false);
        }

        long tag = BitConverter.ToInt64(await communicator.GetAsync(key, leader).ConfigureAwait(false));
        return tag + 1 < largest
            ? (int)tag
            : throw new RendezvousException(
                $"the job has created {tag / 2:N0} process groups, which exhausts MPI's message tags; reuse groups, or use another "
                + "transport");
    }

    private static Transport Tcp(Communicator communicator, string context, int[] members, int rank)
    {
        string host = communicator.Addresses[communicator.Rank].HostId;
        bool[] local = Array.ConvertAll(members, member => communicator.Addresses[member].HostId == host);
        var transport = new TcpTransport(rank, local, (peer, timeout) => communicator.OpenLinkAsync(context, rank, members[peer], timeout));
        communicator.AcceptLinks(context, transport.Adopt);
        return communicator.Link is { } line ? new EmulatedTransport(transport, line) : transport;
    }

    /// <summary>The host's first rank makes the segment and publishes where it is; the others map it.</summary>
    private static async Task<(SharedSegment Segment, SharedLayout Layout)> MapAsync(
        Communicator communicator, string context, int[] members, bool[] local)
    {
        int locals = local.Count(isLocal => isLocal);
        var layout = new SharedLayout(locals, StagingBytes);
        int leader = members[Array.IndexOf(local, true)];
        string key = $"{communicator.Name}/{context}/segment/{leader}";
        if (communicator.Rank == leader)
        {
            SharedSegment made = SystemMemory.Current.Create(
                string.Create(CultureInfo.InvariantCulture, $"skein-{communicator.Options.JobId}-{IdOf(context):x8}"), layout.Length);
            await communicator.Store!.SetAsync(key, Encoding.UTF8.GetBytes(made.Location)).ConfigureAwait(false);
            return (made, layout);
        }

        string location = Encoding.UTF8.GetString(await communicator.GetAsync(key, leader).ConfigureAwait(false));
        try
        {
            return (SystemMemory.Current.Open(location, layout.Length), layout);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The memory ends with its process.
            throw communicator.AwaitFailure(leader) ?? new RendezvousException(
                $"rank {communicator.Rank} cannot map the shared memory of rank {leader} ({error.Message}); "
                + "if they run in different containers or as different users, set SKEIN_TRANSPORT=tcp",
                error);
        }
    }
}
