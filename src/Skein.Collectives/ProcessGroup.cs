using System.Diagnostics;
using System.Text;
using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;

namespace Skein.Collectives;

/// <summary>
/// A set of processes (ranks) that communicate: collectives over all of them, messages between two of them.
/// </summary>
/// <remarks>
/// <para>All ranks have to make the same collective calls in the same order. Each call comes in a blocking form, which
/// runs on the calling thread, and in an asynchronous form, which returns a handle; both run strictly in the order of
/// the calls. Methods may be called from any thread, but the order of calls is the caller's to keep.</para>
/// <para>After a failure the group is of no more use: every later call throws what ended the job.</para>
/// </remarks>
public sealed partial class ProcessGroup : IAsyncDisposable
{
    /// <summary>Accepts a message from any rank.</summary>
    public const int AnySource = -1;

    private readonly Job job;
    private readonly string context;
    private readonly uint id;
    private readonly int[] members;
    private readonly int[][] hosts;
    private readonly Wiring? wiring;
    private readonly CallQueue queue;
    private readonly FlightRecorder recorder;
    private readonly AlgorithmTable table;
    private readonly bool ownsJob;
    private long sequence;
    private long busyNanoseconds;
    private int splits;
    private int disposing;
    private CollectiveCall? spare;
    private volatile bool disposed;

    private ProcessGroup(Job job, string context, int[] members, Wiring? wiring, AlgorithmTable table, bool ownsJob)
    {
        this.job = job;
        this.context = context;
        this.members = members;
        this.wiring = wiring;
        this.table = table;
        this.ownsJob = ownsJob;
        id = Wiring.IdOf(context);
        Rank = Array.IndexOf(members, job.Rank);
        hosts = [.. members.Select((member, rank) => (job.Addresses[member].HostId, rank))
            .GroupBy(place => place.HostId, place => place.rank).Select(host => host.ToArray())];
        int[] local = Array.Find(hosts, host => host.Contains(Rank))!;
        LocalRank = Array.IndexOf(local, Rank);
        LocalWorldSize = local.Length;
        queue = new CallQueue(Execute, $"skein {context}");
        recorder = job.Recorder.Of(context, job.GenerationNumber, Processes);
    }

    internal const string WorldName = "world";

    /// <summary>
    /// The group's name in errors and the flight recorder: <c>world</c>, or for a subgroup <c>world.1:0</c>. That is its
    /// parent's name, which of the parent's splits it came from, counted from 0, and its color.
    /// </summary>
    public string Name => context;

    /// <summary>This process's rank, from 0 to <see cref="WorldSize"/> - 1.</summary>
    public int Rank { get; }

    /// <summary>The number of ranks.</summary>
    public int WorldSize => members.Length;

    /// <summary>The ranks that they have in the job, in order of their rank here.</summary>
    public IReadOnlyList<int> Members => members;

    /// <summary>
    /// The numbers that the ranks' processes were started with, in order of their rank here: those of the job's ranks, but in an elastic
    /// job, where ranks are numbered anew in each generation.
    /// </summary>
    public IReadOnlyList<int> Processes => [.. members.Select(member => job.Processes[member])];

    /// <summary>
    /// The number of the job's generation that this group belongs to, from 0: one more whenever its ranks have met again.
    /// </summary>
    public long Generation => job.GenerationNumber;

    /// <summary>
    /// True if processes wait to join an elastic job. Rank 0 knows first; once the ranks have agreed on it they all leave after the same
    /// step, and join again, as a <see cref="ProcessGroup"/> cannot grow.
    /// </summary>
    public bool HasNewcomers => job.HasNewcomers;

    /// <summary>This process's rank among the group's ranks on its host.</summary>
    public int LocalRank { get; }

    /// <summary>The number of the group's ranks on this host.</summary>
    public int LocalWorldSize { get; }

    /// <summary>
    /// The name of what carries the bytes: <c>shm</c>, <c>tcp</c>, <c>shm+tcp</c>, <c>mpi</c>, <c>in-process</c>, or
    /// <c>none</c> for a single rank.
    /// </summary>
    public string TransportName => wiring?.Transport.Name ?? "none";

    /// <summary>True when its ranks share their cores with others of the job, and so never spin.</summary>
    internal bool IsCrowded => wiring?.IsCrowded ?? false;

    /// <summary>The all-reduce algorithm as it was asked for, for example <c>auto</c>.</summary>
    public string AlgorithmName => OptionNames.Of(job.Options.Algorithm);

    /// <summary>The all-reduce algorithm that a buffer of this many elements gets, for example <c>ring</c>.</summary>
    public string AlgorithmOf<T>(int length) where T : unmanaged =>
        OptionNames.Of(AlgorithmFor((long)length * ElementTypes.Of<T>().Size()));

    /// <summary>
    /// The way that the last all-reduce with the <c>direct</c> algorithm took through the memory that the ranks share: <c>one-shot</c>
    /// (every rank reads all), <c>staged</c> (each reduces a part, from copies) or <c>in-place</c> (in buffers of
    /// <see cref="AllocateShared{T}"/>); with <c>, streaming</c> while long copies go past the caches, which is faster between cores that
    /// share none. Null without one.
    /// </summary>
    public string? MemoryPath => wiring?.Direct?.Path;

    /// <summary>The longest that any wait may take.</summary>
    public TimeSpan Timeout => job.Options.Timeout;

    /// <summary>Bytes that this rank has sent or, in shared memory, made readable for others, since the group began.</summary>
    public long BytesSent => wiring?.BytesSent ?? 0;

    /// <summary>
    /// The time that this rank has spent in collectives since the group began: waiting for the others included, and also while the program
    /// went on with something else.
    /// </summary>
    public TimeSpan CollectiveTime => new(Volatile.Read(ref busyNanoseconds) / TimeSpan.NanosecondsPerTick);

    /// <summary>Joins the job that a launcher has put this process into; without one, a group of this process alone.</summary>
    /// <param name="options">Null: from the environment that the launcher has set.</param>
    /// <param name="cancellationToken">Gives up waiting for the other ranks.</param>
    /// <exception cref="RendezvousException">The environment or the addresses are wrong; says which and what to do.</exception>
    /// <exception cref="JobAuthenticationException">The job's secret is missing or differs between ranks.</exception>
    /// <exception cref="CollectiveTimeoutException">A rank did not join in time; names it.</exception>
    public static Task<ProcessGroup> InitializeAsync(
        ProcessGroupOptions? options = null, CancellationToken cancellationToken = default) =>
        JoinAsync(options ?? LauncherEnvironment.Read(), null, cancellationToken);

    /// <summary>Makes a job whose ranks are all in this process, for tests and simulation. Each rank needs a thread of its own.</summary>
    /// <param name="worldSize">The number of ranks, at least 1.</param>
    /// <param name="template">Timeout, algorithm and transport; null for the defaults.</param>
    /// <returns>The group of each rank, in rank order; each is disposed by its rank.</returns>
    public static Task<ProcessGroup[]> CreateInProcessAsync(int worldSize, ProcessGroupOptions? template = null)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(worldSize, 1);
        template ??= new ProcessGroupOptions();
        if (template.Transport == TransportKind.Auto) template = template with { Transport = TransportKind.InProcess };
        var store = new InProcessStore();
        string jobId = $"in-process-{Guid.NewGuid():N}";
        JobSecret secret = JobSecret.Generate();
        return Task.WhenAll(Enumerable.Range(0, worldSize).Select(rank => Task.Run(() => JoinAsync(
            template with
            {
                Rank = rank,
                WorldSize = worldSize,
                LocalRank = rank,
                LocalWorldSize = worldSize,
                JobId = jobId,
                Secret = secret,
            },
            store,
            CancellationToken.None))));
    }

    /// <summary>
    /// Cuts the group into subgroups: ranks with the same <paramref name="color"/> are together, ordered by
    /// <paramref name="key"/> and then by rank. Every rank of this group has to call it, and a subgroup is disposed
    /// before the group that it came from.
    /// </summary>
    /// <returns>The subgroup, or null for a rank that gave a negative color.</returns>
    public async Task<ProcessGroup?> SplitAsync(int color, int key)
    {
        int number = splits++;
        int[] all = new int[2 * WorldSize];
        await AllGatherAsync<int>(new[] { color, key }, all);
        if (color < 0) return null;
        int[] ranks =
        [
            .. Enumerable.Range(0, WorldSize).Where(rank => all[2 * rank] == color)
                .OrderBy(rank => all[(2 * rank) + 1]).ThenBy(rank => rank),
        ];
        return await CreateAsync(
            job, $"{context}.{number}:{color}", Array.ConvertAll(ranks, rank => members[rank]), ownsJob: false).ConfigureAwait(false);
    }

    /// <summary>
    /// Memory for collectives that needs no staging copy. Collective: every rank calls it, in the same order and with
    /// the same length.
    /// </summary>
    /// <param name="length">Elements.</param>
    public SharedBuffer<T> AllocateShared<T>(int length) where T : unmanaged
    {
        ArgumentOutOfRangeException.ThrowIfNegative(length);
        ElementType type = ElementTypes.Of<T>();
        return SharedAllocation.Make<T>(this, wiring?.Regions, job, (long)length * type.Size(), length);
    }

    /// <summary>
    /// Tells the other ranks why this one is about to leave: their errors then name the type of <paramref name="error"/> and
    /// the first line of its message, at most 300 characters. For a program that has failed by itself and disposes its groups;
    /// a <c>Trainer</c> does so in what it runs. Null takes it back: the error was caught, and the rank goes on. Never blocks.
    /// </summary>
    public void ExplainLeaving(Exception? error) => job.ReportLeaving(error);

    /// <summary>
    /// Leaves the group. On the group that joined the job rank 0 waits, within the timeout, until every rank has come this far,
    /// and the others wait until rank 0 has heard them. So nobody takes an early end for a loss; after a failure nobody waits.
    /// Collectives that other threads have begun, blocking or not, end first, as they would without this. Sends and receives
    /// that are not done fail with <see cref="ObjectDisposedException"/>.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        if (Interlocked.Exchange(ref disposing, 1) != 0) return;
        disposed = true;
        queue.Close();
        messages?.Dispose();
        if (ownsJob) await job.DisposeAsync().ConfigureAwait(false);
        wiring?.Dispose();
    }

    private static async Task<ProcessGroup> JoinAsync(ProcessGroupOptions options, Store? store, CancellationToken cancellationToken)
    {
        Validate(options);
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            Job? job = null;
            try
            {
                job = await Job.JoinAsync(options, store, cancellationToken).ConfigureAwait(false);
                ProcessGroup world = await CreateAsync(
                    job, WorldName, [.. Enumerable.Range(0, job.WorldSize)], ownsJob: true).ConfigureAwait(false);
                job.AllJoined();
                return world;
            }
            catch (PeerLostException) when (options.Elastic is not null && Stopwatch.GetElapsedTime(start) < options.Timeout)
            {
                // Lost as soon as it had met the others: these meet once more, without waiting for more who may be gone.
                if (job is not null) _ = job.DisposeAsync().AsTask();
            }
            catch
            {
                if (job is not null) await job.DisposeAsync().ConfigureAwait(false);
                throw;
            }
        }
    }

    private static void Validate(ProcessGroupOptions options)
    {
        if (options.WorldSize < 1) throw new RendezvousException($"the world size is {options.WorldSize}, but must be at least 1");
        if (options.Rank < 0 || options.Rank >= options.WorldSize)
        {
            throw new RendezvousException(
                $"the rank is {options.Rank}, but with world size {options.WorldSize} it must be from 0 to {options.WorldSize - 1}");
        }

        if (options.Timeout <= TimeSpan.Zero) throw new RendezvousException($"the timeout is {options.Timeout}, but must be positive");
    }

    private static async Task<ProcessGroup> CreateAsync(Job job, string context, int[] members, bool ownsJob)
    {
        if (members.Length == 1)
        {
            return new ProcessGroup(job, context, members, null, AlgorithmTable.Default(true, false), ownsJob);
        }

        Wiring wiring = await Wiring.ConnectAsync(job, context, members).ConfigureAwait(false);
        try
        {
            string key = $"{job.Name}/{context}/algorithms";
            if (job.Rank == members[0])
            {
                string row = AlgorithmTable.ReadCalibrated(wiring.Transport.Name, members.Length) ?? "";
                await job.Store!.SetAsync(key, Encoding.UTF8.GetBytes(row)).ConfigureAwait(false);
            }

            string chosen = Encoding.UTF8.GetString(await job.GetAsync(key, members[0]).ConfigureAwait(false));
            // From what all ranks know: a rank that is alone on its host has another transport than the rest.
            int hostCount = members.Select(member => job.Addresses[member].HostId).Distinct().Count();
            bool routed = job.Options.Transport == TransportKind.Auto && hostCount > 1 && hostCount < members.Length;
            AlgorithmTable table = chosen.Length > 0
                ? AlgorithmTable.Parse(chosen)
                : AlgorithmTable.Default(wiring.Direct is not null, routed);
            var group = new ProcessGroup(job, context, members, wiring, table, ownsJob);
            await group.BarrierAsync();
            wiring.Seal();
            return group;
        }
        catch
        {
            wiring.Dispose();
            throw;
        }
    }
}
