using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Divides Muon's matrices among data-parallel replicas, which all-gather the results. Not thread-safe.</summary>
/// <remarks>
/// Over a slow link, or from a GPU, sending a result can take longer than computing it. But matrix products round differently with other
/// processors or thread counts, which would let replicas drift apart. So one early step runs both ways, and from then on every rank
/// repeats a matrix only if repeating was faster and gave the same bits everywhere. The timing therefore never changes the result.
/// </remarks>
/// <param name="group">The replicas.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ReplicaOrthogonalizer(ProcessGroup group, Action<TimeSpan> addWait) : IOrthogonalizer
{
    // By then the kernels are warm, and gradients have passed the layers that start at zero.
    private const int TrialStep = 4;

    private readonly HashSet<Tensor> repeated = new(ModelParameters.Identity);
    private TimeSpan fastest = TimeSpan.MaxValue;
    private long steps;

    /// <summary>Replaces the timing's verdict on whether repeating is faster.</summary>
    internal bool? PrefersRepeating { get; init; }

    public void Run(IReadOnlyList<MatrixUpdate> updates)
    {
        MatrixUpdate[] divided = [.. updates.Where(update => !repeated.Contains(update.Parameter))];
        if (group.WorldSize == 1 || divided.Length == 0) return;
        long start = Stopwatch.GetTimestamp();
        foreach (MatrixUpdate[] sameType in divided.GroupBy(static update => update.Parameter.dtype, static (_, all) => all.ToArray()))
        {
            foreach (OwnedMatrix[] round in OwnedMatrix.Schedule([.. sameType.Select(static update => update.Shape)], group.WorldSize))
            {
                RunRound(round, sameType);
            }
        }

        TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
        if (elapsed < fastest) fastest = elapsed;
        if (++steps == TrialStep) TryRepeating(divided);
    }

    private void RunRound(OwnedMatrix[] round, MatrixUpdate[] updates)
    {
        Tensor all = empty(round.Sum(static matrix => matrix.Shape.Length), updates[0].Parameter.dtype, CPU);
        var bytes = new int[group.WorldSize];
        long offset = 0;
        foreach ((int index, MatrixShape shape, int owner) in round)
        {
            Tensor place = all.narrow(0, offset, shape.Length).view(updates[index].Parameter.shape);
            updates[index].Orthogonalized = place;
            offset += shape.Length;
            bytes[owner] += checked((int)(shape.Length * all.ElementSize));
            if (owner != group.Rank) continue;
            using Tensor result = updates[index].Orthogonalize();
            HostStaging.Download(result, place);
        }

        long start = Stopwatch.GetTimestamp();
        Span<byte> memory = TensorMemory.Span<byte>(all);
        group.AllGather<byte>(memory.Slice(bytes.Take(group.Rank).Sum(), bytes[group.Rank]), memory, bytes);
        addWait(Stopwatch.GetElapsedTime(start));
    }

    private void TryRepeating(MatrixUpdate[] updates)
    {
        bool onlyCopies = group.SharesMemory && updates[0].Parameter.device_type == DeviceType.CPU;
        if (Agreement.All(group, onlyCopies && PrefersRepeating is null)) return;
        TimeSpan repeating = TimeSpan.Zero;
        var isUnproven = new bool[updates.Length];
        foreach ((int index, MatrixUpdate update) in updates.Index())
        {
            using DisposeScope scope = NewDisposeScope();
            long start = Stopwatch.GetTimestamp();
            Tensor local = update.Orthogonalize();
            // Zeros are equal on any processor. Reading the number also waits for a GPU.
            bool isZero = local.norm().ReadNumber() == 0;
            repeating += Stopwatch.GetElapsedTime(start);
            isUnproven[index] = isZero || !HostStaging.ToHost(local).Equals(update.Orthogonalized!);
        }

        Span<double> seconds = [repeating.TotalSeconds, fastest.TotalSeconds];
        group.AllReduce(seconds, ReduceOperation.Max);
        if (!(PrefersRepeating ?? seconds[0] < seconds[1])) return;
        bool[] staysDivided = Agreement.Any(group, isUnproven);
        repeated.UnionWith(updates.Where((_, index) => !staysDivided[index]).Select(static update => update.Parameter));
    }
}
