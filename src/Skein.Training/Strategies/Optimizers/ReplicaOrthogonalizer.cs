using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Divides Muon's matrices among data-parallel replicas, which all-gather the results. Not thread-safe.</summary>
/// <remarks>
/// Over a slow link, or from a GPU without NCCL, sending a result can take longer than computing it. But matrix products round differently
/// with other processors or thread counts, which would let replicas drift apart. So one early step runs both ways, and from then on every
/// rank repeats a stack only if repeating was faster and gave the same bits everywhere. The timing therefore never changes the result.
/// <para>
/// For ranks that compress their gradients, those early results would take as long as dozens of steps. They compare their bits on fixed
/// matrices. If these differ, they exchange <see cref="CompressedResults"/>. Otherwise CPUs on a network begin by repeating, and divide
/// only if the link turns out to be fast enough.
/// </para>
/// </remarks>
/// <param name="group">The replicas.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ReplicaOrthogonalizer(ProcessGroup group, Action<TimeSpan> addWait) : IOrthogonalizer
{
    // By then the kernels are warm, and gradients have passed the layers that start at zero.
    private const int TrialStep = 4;

    // The height of each repeated stack, by its first matrix. A GPU may choose other kernels for another height.
    private readonly Dictionary<Tensor, int> repeated = new(ModelParameters.Identity);
    private MatrixShape[] shapesOfTrial = [];
    private TimeSpan fastest = TimeSpan.MaxValue;
    private long steps;
    private bool beginsByRepeating;

    /// <summary>Whether the replicas compress their gradients.</summary>
    public bool Compresses { get; init; }

    /// <summary>The bytes of results that this rank has sent over the network, counted as for a ring.</summary>
    public long BytesSent { get; private set; }

    /// <summary>The size of those results without compression.</summary>
    public long UncompressedBytes { get; private set; }

    /// <summary>The part of <see cref="BytesSent"/> in the last step; 0 until the ranks have decided what to divide.</summary>
    public long SteadyBytes { get; private set; }

    /// <summary>Whether results are compressed; null until the first step has decided.</summary>
    internal bool? CompressesResults { get; set; }

    /// <summary>Replaces the timing's verdict on whether repeating is faster.</summary>
    internal bool? PrefersRepeating { get; init; }

    /// <summary>The most elements in one all-gather.</summary>
    internal long MaxInExchange { get; init; } = OwnedStack.MaxInExchange;

    public Device? NcclDevice => NcclBackend.FindDevice(group);

    public void Run(MatrixUpdate[] updates, MuonKernels kernels)
    {
        if (group.WorldSize == 1 || updates.Length == 0) return;
        MatrixShape[] shapes = Array.ConvertAll(updates, static update => update.Shape);
        bool areOnCpu = Array.TrueForAll(updates, static update => update.Parameter.device_type == DeviceType.CPU);
        MatrixThreads threads = kernels.PlanThreads(shapes, areOnCpu, group.WorldSize);
        if (CompressesResults is null) ChooseStart(updates, kernels, threads);
        long sentBefore = BytesSent;
        long start = Stopwatch.GetTimestamp();
        // Other shapes may get another plan, for which the trial has proven nothing.
        bool mayRepeat = shapes.AsSpan().SequenceEqual(shapesOfTrial);
        List<MatrixUpdate[]> partitioned = [];
        foreach (MatrixUpdate[] alike in updates.GroupBy(static update => Foreach.KindOf(update.Parameter), static (_, all) => all.ToArray()))
        {
            ILookup<bool, MatrixStack> isRepeated = kernels.Stack(alike, group.WorldSize)
                .ToLookup(stack => mayRepeat && repeated.GetValueOrDefault(alike[stack.Indices[0]].Parameter) == stack.Indices.Length);
            // Single threads need more matrices than one round has.
            int roundsAtOnce = threads == default ? 1 : alike.Length;
            foreach (OwnedStack[][] rounds in OwnedStack.Schedule(isRepeated[false], group.WorldSize).Chunk(roundsAtOnce))
            {
                RunRounds(rounds, alike, kernels, threads);
            }

            partitioned.AddRange(isRepeated[false].Select(stack => stack.Pick(alike)));
            Compute([.. isRepeated[true].Select(stack => Allocate(stack.Pick(alike)))], kernels, threads);
        }

        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        if (elapsed < fastest) fastest = elapsed;
        if (steps >= TrialStep || CompressesResults is true) SteadyBytes = BytesSent - sentBefore;
        if (++steps != TrialStep || NcclDevice is not null || CompressesResults is true) return;
        if (beginsByRepeating)
        {
            if (!IsRepeatingFaster(shapes)) repeated.Clear();
            return;
        }

        shapesOfTrial = shapes;
        TryRepeating(partitioned, kernels, threads);
    }

    private void ChooseStart(MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        bool isProbed = Compresses && Array.TrueForAll(updates, static update => update.Parameter.dtype == float32);
        CompressesResults = isProbed && CompressedResults.AreNeeded(group, updates, kernels, threads);
        if (!isProbed || CompressesResults is true || !LinkSpeed.HasNetwork(group)) return;
        // A GPU's stacks have other heights than the fixed matrices.
        beginsByRepeating = Agreement.All(group, Array.TrueForAll(updates, static update => update.Parameter.device_type == DeviceType.CPU));
        if (!beginsByRepeating) return;
        shapesOfTrial = Array.ConvertAll(updates, static update => update.Shape);
        foreach (MatrixUpdate update in updates) repeated[update.Parameter] = 1;
    }

    /// <summary>Compares the time of the steps so far with that of a share and an all-gather. Collective.</summary>
    private bool IsRepeatingFaster(MatrixShape[] shapes)
    {
        long start = Stopwatch.GetTimestamp();
        var link = LinkSpeed.Measure(group);
        Span<double> repeating = [fastest.TotalSeconds];
        group.AllReduce(repeating, ReduceOperation.Max);
        addWait(Stopwatch.GetElapsedTime(start));
        double remoteFraction = (group.WorldSize - 1.0) / group.WorldSize;
        double sentBytes = remoteFraction * sizeof(float) * shapes.Sum(static shape => shape.Length);
        double gathering = link.Latency + (sentBytes / link.BytesPerSecond);
        return PrefersRepeating ?? remoteFraction * repeating[0] < gathering;
    }

    private static PlacedStack Allocate(MatrixUpdate[] stack)
    {
        Tensor first = stack[0].Parameter;
        Tensor place = empty(stack.Length * first.numel(), first.dtype, first.device);
        MatrixUpdate.SetResults(stack, place);
        return new(stack, place);
    }

    private static void Compute(List<PlacedStack> stacks, MuonKernels kernels, MatrixThreads threads) =>
        threads.ForEach([.. stacks.Select(static stack => stack.Updates[0].Shape)], index =>
        {
            (MatrixUpdate[] updates, Tensor place) = stacks[index];
            kernels.WriteDirections(updates, place);
            place.copy_(kernels.Orthogonalize(place, updates[0].Shape));
        });

    private void RunRounds(OwnedStack[][] rounds, MatrixUpdate[] updates, MuonKernels kernels, MatrixThreads threads)
    {
        var backend = TensorBackend.Of(group, updates[0].Parameter.device, TensorCallKind.AllGather);
        IEnumerable<OwnedStack[]> exchanges =
            rounds.SelectMany(round => OwnedStack.SplitIntoExchanges(round, static stack => stack.Length, MaxInExchange));
        List<PlacedStack> local = [];
        TensorCall[] gathers = [.. exchanges.Select(exchange => PrepareGather(exchange, updates, local))];
        // All computation comes first, or the owners in one exchange would wait for those in the one before.
        Compute(local, kernels, threads);
        long start = Stopwatch.GetTimestamp();
        foreach (TensorCall gather in gathers) Gather(gather, backend);
        addWait(Stopwatch.GetElapsedTime(start));
    }

    private void Gather(in TensorCall gather, TensorBackend backend)
    {
        long plainBytes = gather.Output.numel() * gather.Output.ElementSize;
        long bytes = plainBytes;
        if (CompressesResults is true) bytes = CompressedResults.AllGather(group, gather);
        else backend.Run(gather);
        if (group.SharesMemory) return;
        BytesSent += bytes * (group.WorldSize - 1) / group.WorldSize;
        UncompressedBytes += plainBytes * (group.WorldSize - 1) / group.WorldSize;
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
            Tensor place = all.narrow(0, offset, stack.Length);
            MatrixUpdate.SetResults(stacked, place);
            offset += stack.Length;
            lengths[owner] += stack.Length;
            if (owner == group.Rank) localStacks.Add(new(stacked, place));
        }

        Tensor local = all.narrow(0, lengths.Take(group.Rank).Sum(), lengths[group.Rank]);
        return TensorCall.AllGather(local, all, lengths);
    }

    private void TryRepeating(List<MatrixUpdate[]> stacks, MuonKernels kernels, MatrixThreads threads)
    {
        bool onlyCopies = group.SharesMemory && stacks[0][0].Parameter.device_type == DeviceType.CPU;
        if (Agreement.All(group, onlyCopies && PrefersRepeating is null)) return;
        var isUnproven = new bool[stacks.Count];
        long start = Stopwatch.GetTimestamp();
        threads.ForEach([.. stacks.Select(static stack => stack[0].Shape)], index =>
        {
            Tensor local = kernels.Orthogonalize(stacks[index]);
            // Zeros are equal on any processor. Reading the number also waits for a GPU.
            bool isZero = local.norm().ReadNumber() == 0;
            Tensor gathered = cat(Array.ConvertAll(stacks[index], static update => update.Orthogonalized!.view(-1)));
            isUnproven[index] = isZero || !local.Equals(gathered);
        });

        Span<double> seconds = [Stopwatch.GetElapsedTime(start).TotalSeconds, fastest.TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        if (!(PrefersRepeating ?? seconds[0] < seconds[1])) return;
        bool[] staysPartitioned = Agreement.Any(group, isUnproven);
        foreach (MatrixUpdate[] stack in stacks.Where((_, index) => !staysPartitioned[index])) repeated[stack[0].Parameter] = stack.Length;
    }

    /// <summary>A stack, and the flat tensor for its results.</summary>
    private readonly record struct PlacedStack(MatrixUpdate[] Updates, Tensor Place);
}
