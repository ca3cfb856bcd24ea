using System.Diagnostics;
using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Auto;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>
/// Distributes the costly part of the Muon optimizer, the orthogonalization of each weight matrix's update, over data-parallel replicas.
/// All replicas have the same gradients, so each could compute every result, or only some of them. Not thread-safe.
/// </summary>
/// <remarks>
/// A <em>stack</em> is a batch of equally shaped matrices. Each stack is handled in one of two ways:
/// <list type="bullet">
/// <item><em>Partitioned</em>: one rank, its owner, orthogonalizes the stack, and the ranks all-gather the results.</item>
/// <item><em>Repeated</em>: every rank orthogonalizes the stack. That is faster over a slow link, or on GPUs without NCCL.</item>
/// </list>
/// Matrix products round differently with other processors or thread counts, so repeating could let the replicas drift apart. A stack is
/// therefore repeated only if that is proven to give the same bits on every rank, so the timing never changes the result. The choice is
/// made in one of three ways:
/// <list type="number">
/// <item>Normally, all stacks start out partitioned. One early step, the <em>trial</em>, runs them both ways. If repeating was faster, the
/// stacks whose bits were equal are repeated from then on.</item>
/// <item>For ranks that compress their gradients, those early all-gathers would take as long as dozens of steps, so they first compare
/// their bits on fixed matrices. If the bits differ, the stacks stay partitioned, with <see cref="CompressedResults"/>.</item>
/// <item>If the bits are equal, CPUs on a network begin by repeating. Their trial only measures the link, and switches to partitioning if
/// that is faster.</item>
/// </list>
/// On a network, each round's all-gather runs while the next round is computed. Compressed results are sent by blocking calls in whole
/// rounds instead: their rounding depends on the payload's layout, and on their slow links the computation takes no time worth hiding.
/// </remarks>
/// <param name="group">The replicas.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ReplicaOrthogonalizer(ProcessGroup group, Action<TimeSpan> addWait) : IOrthogonalizer
{
    // By this step the kernels are warm, and gradients have passed the layers that start at zero.
    private const int TrialStep = 4;

    // The first step whose time is free of compilation. It precedes the trial, which must time the split rounds.
    private const int LatencyStep = 2;

    // Rounds are split only as far as the latency of all their all-gathers stays below this part of the time.
    private const double MaxLatencyShare = 0.1;

    // The all-gathers that have started and that no one has waited for, the oldest first.
    private readonly Queue<ITransfer> runningGathers = [];

    // The repeated stacks: the parameter of each stack's first matrix, and its number of matrices. The proof holds only for that number,
    // because a GPU may choose other kernels for another.
    private readonly Dictionary<Tensor, int> repeated = new(ModelParameters.Identity);

    // The shapes of all of a step's matrices when the bits were compared.
    private MatrixShape[] shapesOfTrial = [];

    // The shortest time that a step's orthogonalization has taken, including its all-gathers.
    private TimeSpan fastestStep = TimeSpan.MaxValue;
    private long steps;

    // Whether the choice is made in the third way.
    private bool beginsByRepeating;

    // Whether all-gathers run beside the computation. Equal on all ranks.
    private bool overlaps;

    /// <summary>Whether the replicas compress their gradients.</summary>
    public bool Compresses { get; init; }

    /// <summary>The bytes of results that this rank has sent over the network, counted as for a ring.</summary>
    public long BytesSent { get; private set; }

    /// <summary>The size of those results without compression.</summary>
    public long UncompressedBytes { get; private set; }

    /// <summary>The part of <see cref="BytesSent"/> in the last step; 0 until the ranks have decided which stacks to partition.</summary>
    public long SteadyBytes { get; private set; }

    /// <summary>Whether results are compressed; null until the first step has decided.</summary>
    internal bool? CompressesResults { get; set; }

    /// <summary>Overrides the timing's verdict on whether repeating is faster; null to use the timing.</summary>
    internal bool? PrefersRepeating { get; init; }

    /// <summary>The maximum number of elements in one all-gather.</summary>
    internal long MaxInExchange { get; init; } = OwnedStack.MaxInExchange;

    /// <summary>The number of all-gathers into which a step's rounds may be split; null until the latency is measured.</summary>
    internal int? MaxGathers { get; set; }

    public Device? NcclDevice => NcclBackend.FindDevice(group);

    /// <summary>Orthogonalizes one step's updates, and leaves every result on every rank. Collective.</summary>
    public void Run(MatrixUpdate[] updates, MuonKernels kernels)
    {
        if (group.WorldSize == 1 || updates.Length == 0) return;
        MatrixShape[] shapes = Array.ConvertAll(updates, static update => update.Shape);
        bool areOnCpu = Array.TrueForAll(updates, static update => update.Parameter.device_type == DeviceType.CPU);
        MatrixThreads threads = kernels.PlanThreads(shapes, areOnCpu, group.WorldSize);
        if (CompressesResults is null) ChooseStart(updates, kernels, threads);

        long sentBefore = BytesSent;
        long start = Stopwatch.GetTimestamp();
        // Other shapes may be assigned to threads differently, and so round differently than in the trial.
        bool mayRepeat = shapes.AsSpan().SequenceEqual(shapesOfTrial);
        List<MatrixUpdate[]> partitioned = OrthogonalizeAll(updates, kernels, threads, mayRepeat);
        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        if (elapsed < fastestStep) fastestStep = elapsed;
        if (steps >= TrialStep || CompressesResults is true) SteadyBytes = BytesSent - sentBefore;

        steps++;
        // With NCCL, the host's time says nothing about the GPU's.
        if (steps == LatencyStep && overlaps && NcclDevice is null) MaxGathers ??= CountAffordableGathers();

        // The trial runs once, and neither with NCCL nor with compressed results.
        if (steps != TrialStep || NcclDevice is not null || CompressesResults is true) return;
        if (beginsByRepeating)
        {
            if (!IsRepeatingFaster(shapes)) repeated.Clear();
            return;
        }

        shapesOfTrial = shapes;
        RunTrial(partitioned, kernels, threads);
    }

    /// <summary>Orthogonalizes every update, and returns the stacks that were partitioned.</summary>
    private List<MatrixUpdate[]> OrthogonalizeAll(MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads, bool mayRepeat)
    {
        List<MatrixUpdate[]> partitioned = [];
        // Only updates of one dtype and device can share a stack or a collective.
        var kinds = updates.GroupBy(static update => Foreach.KindOf(update.Parameter), static (_, members) => members.ToArray());
        foreach (MatrixUpdate[] ofKind in kinds)
        {
            ILookup<bool, MatrixStack> byIsRepeated = MuonKernels.Stack(ofKind, group.WorldSize)
                .ToLookup(stack => mayRepeat && repeated.GetValueOrDefault(ofKind[stack.Indices[0]].Parameter) == stack.Indices.Length);
            IEnumerable<MatrixStack> toPartition = byIsRepeated[false], toRepeat = byIsRepeated[true];
            OrthogonalizePartitioned([.. toPartition], ofKind, kernels, threads);
            partitioned.AddRange(toPartition.Select(stack => stack.Pick(ofKind)));
            OrthogonalizeLocally([.. toRepeat.Select(stack => AllocateResults(stack.Pick(ofKind)))], kernels, threads);
        }

        return partitioned;
    }

    /// <summary>Orthogonalizes this rank's share of some stacks, and all-gathers the results. Collective.</summary>
    private void OrthogonalizePartitioned(MatrixStack[] stacks, MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        if (stacks.Length == 0) return;
        OwnedStack[][] rounds = [.. OwnedStack.Schedule(stacks, group.WorldSize)];
        if (overlaps) rounds = OwnedStack.ArrangeForOverlap(rounds, MaxGathers ?? 1);
        int roundsAtOnce = threads == default ? 1 : CountRoundsToOccupyThreads(rounds.Length, stacks.Length);
        try
        {
            foreach (OwnedStack[][] some in rounds.Chunk(roundsAtOnce)) RunRounds(some, updates, kernels, threads);
            if (!overlaps) return;
            using var timer = new CommunicationTimer(addWait);
            WaitForGathers();
        }
        finally
        {
            // After an error, the caller frees the tensors that these all-gathers still write to.
            while (runningGathers.TryDequeue(out ITransfer? gather)) gather.Abandon();
        }
    }

    /// <summary>With one thread per matrix, a round has too few matrices to occupy the threads, so several rounds run together.</summary>
    private int CountRoundsToOccupyThreads(int rounds, int stacks)
    {
        if (!overlaps) return rounds;
        // With fewer than two matrices each, the threads would idle for longer than the overlap saves.
        int batches = Math.Max(1, stacks / (2 * get_num_threads() * group.WorldSize));
        return (rounds + batches - 1) / batches;
    }

    /// <summary>Returns how many all-gathers a step can make before their latency matters. Collective.</summary>
    private int CountAffordableGathers()
    {
        using var timer = new CommunicationTimer(addWait);
        // The first barrier also waits for the slowest rank.
        double latency = Enumerable.Range(0, 4).Min(_ => TimeBarrier());
        Span<double> seconds = [latency, fastestStep.TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        return (int)Math.Clamp(MaxLatencyShare * seconds[1] / seconds[0], 1, int.MaxValue);

        double TimeBarrier()
        {
            long start = Stopwatch.GetTimestamp();
            group.Barrier();
            return Stopwatch.GetElapsedTime(start).TotalSeconds;
        }
    }

    /// <summary>Decides in the first step how results are sent, and whether to begin by repeating. Collective.</summary>
    private void ChooseStart(MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        bool isProbed = Compresses && Array.TrueForAll(updates, static update => update.Parameter.dtype == float32);
        CompressesResults = isProbed && CompressedResults.AreNeeded(group, updates, kernels, threads);
        overlaps = CompressesResults is false && LinkSpeed.HasNetwork(group);
        if (!isProbed || !overlaps) return;
        // The fixed matrices prove nothing for a GPU, which stacks several matrices.
        bool areOnCpu = Array.TrueForAll(updates, static update => update.Parameter.device_type == DeviceType.CPU);
        beginsByRepeating = ValueCollectives.AllTrue(group, areOnCpu);
        if (!beginsByRepeating) return;
        shapesOfTrial = Array.ConvertAll(updates, static update => update.Shape);
        foreach (MatrixUpdate update in updates) repeated[update.Parameter] = 1;
    }

    /// <summary>Returns whether the computation that partitioning would save takes less time than its all-gather. Collective.</summary>
    private bool IsRepeatingFaster(MatrixShape[] shapes)
    {
        using var timer = new CommunicationTimer(addWait);
        var link = LinkSpeed.Measure(group);
        double repeatingSeconds = ValueCollectives.AllReduce(group, fastestStep.TotalSeconds, ReduceOperation.Max);
        double remoteFraction = (group.WorldSize - 1.0) / group.WorldSize;
        double sentBytes = remoteFraction * sizeof(float) * shapes.Sum(static shape => shape.Length);
        double gatherSeconds = link.Latency + (sentBytes / link.BytesPerSecond);
        return PrefersRepeating ?? remoteFraction * repeatingSeconds < gatherSeconds;
    }

    private static PlacedStack AllocateResults(MatrixUpdate[] stack)
    {
        Tensor first = stack[0].Parameter;
        Tensor results = empty(stack.Length * first.numel(), first.dtype, first.device);
        MatrixUpdate.SetResults(stack, results);
        return new(stack, results);
    }

    private static void OrthogonalizeLocally(List<PlacedStack> stacks, MuonKernels kernels, MatrixThreads threads) =>
        threads.ForEach([.. stacks.Select(static stack => stack.Updates[0].Shape)], index =>
        {
            (MatrixUpdate[] updates, Tensor results) = stacks[index];
            kernels.WriteDirections(updates, results);
            results.copy_(kernels.Orthogonalize(results, updates[0].Shape));
        });

    /// <summary>
    /// Orthogonalizes the stacks that this rank owns in some rounds, and all-gathers all owners' results, or with overlap starts to. A
    /// round is split into <em>exchanges</em>, runs of stacks that are small enough for one all-gather.
    /// </summary>
    private void RunRounds(OwnedStack[][] rounds, MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        var backend = TensorBackend.Of(group, updates[0].Parameter.device, TensorCallKind.AllGather);
        IEnumerable<OwnedStack[]> exchanges =
            rounds.SelectMany(round => OwnedStack.SplitIntoExchanges(round, static stack => stack.Length, MaxInExchange));
        List<PlacedStack> local = [];
        TensorCall[] gathers = [.. exchanges.Select(exchange => PrepareGather(exchange, updates, local))];
        // All computation comes first, or the owners in one exchange would wait for those in the one before.
        OrthogonalizeLocally(local, kernels, threads);
        using var timer = new CommunicationTimer(addWait);
        foreach (TensorCall gather in gathers) AllGatherResults(gather, backend);
    }

    private void AllGatherResults(in TensorCall gather, TensorBackend backend)
    {
        long plainBytes = gather.Output.numel() * gather.Output.ElementSize;
        long bytes = plainBytes;
        if (CompressesResults is true) bytes = CompressedResults.AllGather(group, gather);
        else if (overlaps) StartGather(gather, backend);
        else backend.Run(gather);
        if (group.SharesMemory) return;
        BytesSent += bytes * (group.WorldSize - 1) / group.WorldSize;
        UncompressedBytes += plainBytes * (group.WorldSize - 1) / group.WorldSize;
    }

    private void StartGather(in TensorCall gather, TensorBackend backend)
    {
        // A GPU has one all-gather at a time, which bounds the staging buffers.
        if (!HostStaging.IsAddressable(gather.Output)) WaitForGathers();
        runningGathers.Enqueue(backend.Start(gather));
    }

    private void WaitForGathers()
    {
        while (runningGathers.TryPeek(out ITransfer? gather))
        {
            gather.Wait();
            runningGathers.Dequeue();
        }
    }

    /// <summary>Adds this rank's stacks of an exchange to a list, and returns the all-gather that fills in the other results.</summary>
    private TensorCall PrepareGather(OwnedStack[] exchange, MatrixUpdate[] updates, List<PlacedStack> localStacks)
    {
        Tensor all = empty(exchange.Sum(static owned => owned.Stack.Length), updates[0].Parameter.dtype, updates[0].Parameter.device);
        var lengths = new long[group.WorldSize];
        long offset = 0;
        foreach ((MatrixStack stack, int owner) in exchange)
        {
            MatrixUpdate[] stacked = stack.Pick(updates);
            Tensor results = all.narrow(0, offset, stack.Length);
            MatrixUpdate.SetResults(stacked, results);
            offset += stack.Length;
            lengths[owner] += stack.Length;
            if (owner == group.Rank) localStacks.Add(new(stacked, results));
        }

        Tensor local = all.narrow(0, lengths.Take(group.Rank).Sum(), lengths[group.Rank]);
        return TensorCall.AllGather(local, all, lengths);
    }

    /// <summary>
    /// The trial: orthogonalizes the partitioned stacks on this rank too, and compares the time and the bits. Collective.
    /// </summary>
    private void RunTrial(List<MatrixUpdate[]> stacks, MuonKernels kernels, MatrixThreads threads)
    {
        bool onlyCopies = group.SharesMemory && stacks[0][0].Parameter.device_type == DeviceType.CPU;
        // An all-gather in shared memory is only a copy, which repeating cannot beat.
        bool skipsTrial = ValueCollectives.AllTrue(group, onlyCopies && PrefersRepeating is null);
        if (skipsTrial) return;

        var isUnproven = new bool[stacks.Count];
        long start = Stopwatch.GetTimestamp();
        threads.ForEach([.. stacks.Select(static stack => stack[0].Shape)], index =>
        {
            Tensor local = kernels.Orthogonalize(stacks[index]);
            // A result of zeros proves nothing, because it is equal on any processor. Reading the norm also waits for a GPU.
            bool isZero = local.norm().ReadNumber() == 0;
            Tensor gathered = cat(Array.ConvertAll(stacks[index], static update => update.Orthogonalized!.view(-1)));
            isUnproven[index] = isZero || !local.Equals(gathered);
        });

        Span<double> seconds = [Stopwatch.GetElapsedTime(start).TotalSeconds, fastestStep.TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        (double repeatedSeconds, double partitionedSeconds) = (seconds[0], seconds[1]);
        if (!(PrefersRepeating ?? repeatedSeconds < partitionedSeconds)) return;

        bool[] staysPartitioned = ValueCollectives.AnyTrue(group, isUnproven);
        foreach (MatrixUpdate[] stack in stacks.Where((_, index) => !staysPartitioned[index])) repeated[stack[0].Parameter] = stack.Length;
    }

    /// <summary>A stack, and the flat tensor for its results.</summary>
    private readonly record struct PlacedStack(MatrixUpdate[] Updates, Tensor Results);
}
