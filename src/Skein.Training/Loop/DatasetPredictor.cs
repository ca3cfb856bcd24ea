using System.Runtime.InteropServices;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Runs a trainer's model over a dataset, shared among the ranks, and gathers the outputs in dataset order.</summary>
internal sealed class DatasetPredictor(TrainerState state, int batchSize, int prefetch)
{
    private const int MostDimensions = 8;
    private const int PieceElements = 1 << 20;

    private Strategy Strategy => state.Strategy;

    /// <exception cref="NotSupportedException">The ranks have different samples.</exception>
    public static void Check<TInput>(Dataset<TInput> data)
    {
        ArgumentNullException.ThrowIfNull(data);
        if (!data.IsOfThisRank) return;
        throw new NotSupportedException(
            "predictions over per-rank datasets have no global order: pass the same dataset on every rank, or call the model directly");
    }

    /// <summary>Returns one row per sample on every rank. Collective.</summary>
    /// <param name="data">The same on every rank.</param>
    /// <param name="begin">Called when the model is attached.</param>
    /// <param name="predict">Runs the model; returns null if another rank has the output.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    public Tensor Predict<TInput>(Dataset<TInput> data, Action begin, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        state.PrepareForInference(data, batchSize);
        Strategy.SynchronizeBuffers();
        using var modes = TrainingModes.Evaluate(state.Model);
        using var noGradient = no_grad();
        using DisposeScope scope = NewDisposeScope();
        begin();
        return Gather(RunOwn(data, predict, cancellationToken), data.Count, cancellationToken).DetachFromDisposeScope();
    }

    /// <summary>Returns this rank's part of the output, and its place.</summary>
    private List<(int Start, Tensor Rows)> RunOwn<TInput>(
        Dataset<TInput> data, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        var sampler = new DistributedSampler(data.Count, batchSize, Strategy.Rank, Strategy.WorldSize, shuffle: false);
        Device device = state.Device;
        SampleRange[] shares = [.. Enumerable.Range(0, sampler.BatchesPerEpoch).Select(sampler.Share)
            .Where(share => share.Count > 0 || Strategy.Layout.ForwardIsCollective)];
        IEnumerable<SharedSamples<TInput>> steps =
            shares.Select(share => new SharedSamples<TInput>(data, device, EpochOrders.Sequential, share, 1));
        var own = new List<(int, Tensor)>();
        foreach ((SampleRange share, SharedSamples<TInput> step) in shares.Zip(ReadAhead.Of(steps, data.IsInMemory ? 0 : prefetch)))
        {
            // Where a forward pass needs other ranks, they would wait for this one.
            if (cancellationToken.IsCancellationRequested && !Strategy.Layout.ForwardIsCollective) break;
            using DisposeScope scope = NewDisposeScope();
            Tensor? rows = predict(step.Read(0));
            if (rows is not null && share.Count > 0)
            {
                if (rows.dim() == 0 || rows.shape[0] != share.Count)
                {
                    throw new InvalidOperationException(
                        $"the prediction for {share.Count} samples has the shape [{string.Join(", ", rows.shape)}]: return one row each");
                }

                own.Add((share.Start, rows.detach().to(CPU, copy: true).MoveToOuterDisposeScope()));
            }
        }

        return own;
    }

    /// <summary>Puts the ranks' rows together.</summary>
    private Tensor Gather(List<(int Start, Tensor Rows)> own, int count, CancellationToken cancellationToken)
    {
        // Whether it was cancelled, and what rows are like: ranks without any have to know it.
        double[] like = new double[3 + MostDimensions];
        like[0] = cancellationToken.IsCancellationRequested ? 1 : 0;
        if (own.Count > 0)
        {
            Tensor first = own[0].Rows;
            (like[1], like[2]) = (first.dim(), (int)first.dtype);
            foreach ((int i, long length) in first.shape.Skip(1).Take(MostDimensions).Index()) like[3 + i] = length;
        }

        double[][] all = Strategy.Gather(like);
        if (all.Any(static rank => rank[0] > 0)) throw Preemption.SaveTogether(state, "the prediction", cancellationToken);
        double[][] kinds =
        [
            .. all.Where(static rank => rank[1] > 0).Select(static rank => rank[1..]).DistinctBy(static kind => string.Join(' ', kind)),
        ];
        if (kinds is not [double[] kind] || kind[0] > 1 + MostDimensions)
        {
            throw new InvalidOperationException(
                $"the ranks' predictions have {kinds.Length} different dtypes or row shapes: return one dtype and shape, " +
                $"with at most {MostDimensions} dimensions");
        }

        long[] shape = [.. kind.Skip(2).Take((int)kind[0] - 1).Select(static length => (long)length)];
        Tensor rows = zeros([count, .. shape], (ScalarType)(int)kind[1]);
        foreach ((int start, Tensor part) in own)
        {
            using Tensor place = rows.narrow(0, start, part.shape[0]);
            place.copy_(part);
        }

        AddUp(rows.view(-1));
        return rows;
    }

    // Each row is on one of the ranks that count, and zero on the others.
    private void AddUp(Tensor flat)
    {
        if (Strategy.Others.Groups.All(static group => group.WorldSize == 1) && Strategy.WorldSize == 1) return;
        for (long start = 0; start < flat.numel(); start += PieceElements)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor piece = flat.narrow(0, start, Math.Min(PieceElements, flat.numel() - start)), wide = piece.to(float64, copy: true);
            Strategy.Sum(MemoryMarshal.Cast<byte, double>(wide.bytes));
            piece.copy_(wide);
        }
    }
}
