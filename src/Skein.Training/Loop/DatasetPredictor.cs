using System.Runtime.InteropServices;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Runs a trainer's model over a dataset, and gives every rank all outputs in dataset order. Each rank predicts its part of the samples,
/// and writes the rows into a tensor of zeros. An all-reduce then sums these tensors.
/// </summary>
internal sealed class DatasetPredictor(TrainerState state, InferenceBatches batches, int? stepsAhead, double padding)
{
    private const int MaxDimensions = 8;
    private const int ChunkElements = 1 << 20;

    private Strategy Strategy => state.Strategy;

    /// <summary>Checks that all ranks were given the same dataset.</summary>
    /// <exception cref="NotSupportedException">The ranks have different samples.</exception>
    public static void Check<TInput>(Dataset<TInput> data)
    {
        ArgumentNullException.ThrowIfNull(data);
        if (!data.IsOfThisRank) return;
        throw new NotSupportedException(
            "predictions over per-rank datasets have no global order: pass the same dataset on every rank, or call the model directly");
    }

    /// <summary>Returns one row per sample on every rank. Collective.</summary>
    /// <param name="data">The dataset, which is the same on every rank.</param>
    /// <param name="begin">Called when the model is attached.</param>
    /// <param name="predict">Runs the model; returns null if another rank has the output.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    public Tensor Predict<TInput>(Dataset<TInput> data, Action begin, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        state.PrepareForInference(data, batches.BatchSize);
        Strategy.SynchronizeBuffers();
        using var modes = TrainingModes.Evaluate(state.Model);
        using var noGradient = no_grad();
        using DisposeScope scope = NewDisposeScope();
        begin();
        List<(int Start, Tensor Rows)> local = PredictLocalSamples(data, predict, cancellationToken);
        return Gather(local, data.Count, cancellationToken).DetachFromDisposeScope();
    }

    /// <summary>Returns the output rows of each local batch, with the dataset index of its first row.</summary>
    private List<(int Start, Tensor Rows)> PredictLocalSamples<TInput>(
        Dataset<TInput> data, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        Device device = state.Device;
        SampleRange[] ranges =
            [.. batches.ListLocalRanges(Strategy, data.Count).Where(range => range.Count > 0 || Strategy.Layout.ForwardIsCollective)];
        IEnumerable<SharedSamples<TInput>> steps =
            ranges.Select(range => new SharedSamples<TInput>(data, device, EpochOrders.Sequential, range, 1));
        var local = new List<(int, Tensor)>();
        int prefetch = ReadAhead.ChooseDepth(data, stepsAhead);
        foreach ((SampleRange range, SharedSamples<TInput> step) in ranges.Zip(ReadAhead.Of(steps, prefetch)))
        {
            // If the forward pass is collective, a cancelled rank must continue, or the other ranks would wait for it.
            if (cancellationToken.IsCancellationRequested && !Strategy.Layout.ForwardIsCollective) break;
            ScalarSweep.BeginPass();
            using DisposeScope scope = NewDisposeScope();
            Tensor? rows = predict(step.Read(0));
            if (rows is not null && range.Count > 0)
            {
                if (rows.dim() == 0 || rows.shape[0] != range.Count)
                {
                    throw new InvalidOperationException(
                        $"the prediction for {range.Count} samples has the shape [{string.Join(", ", rows.shape)}]: return one row each");
                }

                local.Add((range.Start, rows.detach().to(CPU, copy: true).MoveToOuterDisposeScope()));
            }
        }

        return local;
    }

    /// <summary>Returns the rows of all ranks as [count, …], padded to the largest size of each dimension. Collective.</summary>
    private Tensor Gather(List<(int Start, Tensor Rows)> local, int count, CancellationToken cancellationToken)
    {
        (long[] shape, ScalarType type) = AllGatherRowFormat([.. local.Select(static part => part.Rows)], cancellationToken);
        Tensor rows = zeros([count, .. shape], type);
        foreach ((int start, Tensor part) in local)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor target = rows.narrow(0, start, part.shape[0]);
            if (target.numel() > part.numel()) target.fill_(padding);
            for (int dimension = 1; dimension < part.dim(); dimension++) target = target.narrow(dimension, 0, part.shape[dimension]);
            target.copy_(part);
        }

        using Tensor flat = ViewForSum(rows);
        AllReduceInChunks(flat);
        return rows;
    }

    /// <summary>Returns the shape and dtype of a padded row, also on ranks that have no rows. Collective.</summary>
    private (long[] Shape, ScalarType Type) AllGatherRowFormat(Tensor[] parts, CancellationToken cancellationToken)
    {
        // The slots of a rank's message. Kinds counts its distinct pairs of dtype and number of dimensions.
        const int Cancelled = 0, Kinds = 1, Dimensions = 2, Type = 3, Sizes = 4;
        var local = new double[Sizes + MaxDimensions];
        local[Cancelled] = cancellationToken.IsCancellationRequested ? 1 : 0;
        local[Kinds] = parts.DistinctBy(static part => (part.dim(), part.dtype)).Count();
        foreach (Tensor part in parts)
        {
            local[Dimensions] = part.dim() - 1;
            local[Type] = (int)part.dtype;
            for (int i = 0; i < MaxDimensions && i + 1 < part.dim(); i++) local[Sizes + i] = Math.Max(local[Sizes + i], part.size(i + 1));
        }

        double[][] all = Strategy.Gather(local);
        if (all.Any(static rank => rank[Cancelled] > 0)) throw Preemption.SaveTogether(state, "the prediction", cancellationToken);
        double[][] distinct = [.. all.Where(static rank => rank[Kinds] > 0).DistinctBy(static rank => (rank[Dimensions], rank[Type]))];
        double kinds = Math.Max(distinct.Length, all.Max(static rank => rank[Kinds]));
        if (kinds != 1 || distinct[0][Dimensions] > MaxDimensions)
        {
            throw new InvalidOperationException(
                $"the predictions have {kinds} different dtypes or numbers of dimensions: return rows of one dtype and one number of "
                + $"dimensions, at most {MaxDimensions}");
        }

        long[] shape = [.. Enumerable.Range(Sizes, (int)distinct[0][Dimensions]).Select(index => (long)all.Max(rank => rank[index]))];
        return (shape, (ScalarType)(int)distinct[0][Type]);
    }

    // The all-reduce sums in float64, which would round an int64 and drop an imaginary part. So such dtypes are summed as 32-bit words,
    // which is exact.
    private static Tensor ViewForSum(Tensor rows)
    {
        if (rows.ElementSize <= sizeof(int) || rows.dtype == ScalarType.Float64 || rows.numel() == 0) return rows.view(-1);
        long words = rows.numel() * rows.ElementSize / sizeof(int);
        return BorrowedTensor.Create(BorrowedTensor.Address(rows), words, ScalarType.Int32);
    }

    // Each row is nonzero on only one of the ranks that contribute, so the sum gathers the rows.
    private void AllReduceInChunks(Tensor flat)
    {
        if (Strategy.Others.Groups.All(static group => group.WorldSize == 1) && Strategy.WorldSize == 1) return;
        for (long start = 0; start < flat.numel(); start += ChunkElements)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor chunk = flat.narrow(0, start, Math.Min(ChunkElements, flat.numel() - start));
            Tensor wide = chunk.to(float64, copy: true);
            Strategy.Sum(MemoryMarshal.Cast<byte, double>(wide.bytes));
            chunk.copy_(wide);
        }
    }
}
