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
/// Ranks that compress their gradients and round differently exchange <see cref="CompressedResults"/> instead.
/// </remarks>
/// <param name="group">The replicas.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ReplicaOrthogonalizer(ProcessGroup group, Action<TimeSpan> addWait) : IOrthogonalizer
{
    // By then the kernels are warm, and gradients have passed the layers that start at zero.
    private const int TrialStep = 4;

    // The height of each repeated stack, by its first matrix. A GPU may choose other kernels for another height.
    private readonly Dictionary<Tensor, int> repeated = new(ModelParameters.Identity);
    private TimeSpan fastest = TimeSpan.MaxValue;
    private long steps;

    /// <summary>Whether the replicas compress their gradients.</summary>
    public bool Compresses { get; init; }

    /// <summary>The bytes of results that this rank has sent over the network, counted as for a ring.</summary>
    public long BytesSent { get; private set; }

    /// <summary>The size of those results without compression.</summary>
    public long UncompressedBytes { get; private set; }

    /// <summary>Whether results are compressed; null until the first step has decided.</summary>
    internal bool? CompressesResults { get; set; }

    /// <summary>Replaces the timing's verdict on whether repeating is faster.</summary>
    internal bool? PrefersRepeating { get; init; }

    /// <summary>The most elements in one all-gather.</summary>
    internal long MostInExchange { get; init; } = OwnedStack.MostInExchange;

    public Device? NcclDevice => NcclBackend.FindDevice(group);

    public void Run(MatrixUpdate[] updates, MuonKernels kernels)
    {
        if (group.WorldSize == 1 || updates.Length == 0) return;
        CompressesResults ??= Compresses && CompressedResults.AreNeeded(group, updates, kernels);
        long start = Stopwatch.GetTimestamp();
        List<MatrixUpdate[]> divided = [];
        foreach (MatrixUpdate[] alike in updates.GroupBy(static one => Foreach.KindOf(one.Parameter), static (_, all) => all.ToArray()))
        {
            ILookup<bool, MatrixStack> isRepeated = kernels.Stack(alike, group.WorldSize)
                .ToLookup(stack => repeated.GetValueOrDefault(alike[stack.Indices[0]].Parameter) == stack.Indices.Length);
            foreach (OwnedStack[] round in OwnedStack.Schedule(isRepeated[false], group.WorldSize)) RunRound(round, alike, kernels);
            divided.AddRange(isRepeated[false].Select(stack => stack.Pick(alike)));
            foreach (MatrixUpdate[] stacked in isRepeated[true].Select(stack => stack.Pick(alike)))
            {
                MatrixUpdate.SetResults(stacked, kernels.Orthogonalize(stacked));
            }
        }

        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        if (elapsed < fastest) fastest = elapsed;
        if (++steps == TrialStep && NcclDevice is null && CompressesResults is false) TryRepeating(divided, kernels);
    }

    private void RunRound(OwnedStack[] round, MatrixUpdate[] updates, MuonKernels kernels)
    {
        var backend = TensorBackend.Of(group, updates[0].Parameter.device, TensorCallKind.AllGather);
        IEnumerable<OwnedStack[]> exchanges = OwnedStack.SplitIntoExchanges(round, static stack => stack.Length, MostInExchange);
        // All computation comes first, or the owners in one exchange would wait for those in the one before.
        TensorCall[] gathers = [.. exchanges.Select(exchange => ComputeLocalPart(exchange, updates, kernels))];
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

    /// <summary>Orthogonalizes this rank's stacks of an exchange, and returns the all-gather that fills in the other results.</summary>
    private TensorCall ComputeLocalPart(OwnedStack[] exchange, MatrixUpdate[] updates, MuonKernels kernels)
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
            if (owner != group.Rank) continue;
            kernels.WriteDirections(stacked, place);
            using Tensor result = kernels.Orthogonalize(place, stack.Shape);
            place.copy_(result);
        }

        Tensor local = all.narrow(0, lengths.Take(group.Rank).Sum(), lengths[group.Rank]);
        return TensorCall.AllGather(local, all, lengths);
    }

    private void TryRepeating(List<MatrixUpdate[]> stacks, MuonKernels kernels)
    {
        bool onlyCopies = group.SharesMemory && stacks[0][0].Parameter.device_type == DeviceType.CPU;
        if (Agreement.All(group, onlyCopies && PrefersRepeating is null)) return;
        TimeSpan repeating = TimeSpan.Zero;
        var isUnproven = new bool[stacks.Count];
        foreach ((int index, MatrixUpdate[] stack) in stacks.Index())
        {
            using DisposeScope scope = NewDisposeScope();
            long start = Stopwatch.GetTimestamp();
            Tensor local = kernels.Orthogonalize(stack);
            // Zeros are equal on any processor. Reading the number also waits for a GPU.
            bool isZero = local.norm().ReadNumber() == 0;
            repeating += Stopwatch.GetElapsedTime(start);
            Tensor gathered = cat(Array.ConvertAll(stack, static update => update.Orthogonalized!.view(-1)));
            isUnproven[index] = isZero || !local.Equals(gathered);
        }

        Span<double> seconds = [repeating.TotalSeconds, fastest.TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        if (!(PrefersRepeating ?? seconds[0] < seconds[1])) return;
        bool[] staysDivided = Agreement.Any(group, isUnproven);
        foreach (MatrixUpdate[] stack in stacks.Where((_, index) => !staysDivided[index])) repeated[stack[0].Parameter] = stack.Length;
    }
}
