using System.Runtime.InteropServices;
using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Inference over all ranks.</content>
public partial class Trainer<TBatch>
{
    private const int MostDimensions = 8;
    private const int PieceElements = 1 << 20;

    private protected Objective<TBatch> Objective => objective;

    /// <summary>
    /// Runs the model on <paramref name="data"/>, in evaluation mode and without gradients. Each global batch of
    /// <see cref="BatchSize"/> samples is split across the ranks. The model may be frozen or untrained.
    /// </summary>
    /// <param name="data">The same dataset on every rank. All ranks must call this method.</param>
    /// <param name="predict">Runs the model on a batch, and returns a row for each of its samples, of the same shape for all.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    /// <returns>
    /// A CPU tensor with one row per sample, in dataset order, on every rank. The caller disposes it.
    /// </returns>
    /// <exception cref="NotSupportedException">The strategy runs the model itself: use <see cref="Trainer"/>'s overload.</exception>
    /// <exception cref="InvalidOperationException">The rows differ in dtype or shape.</exception>
    public Task<Tensor> PredictAsync<TInput>(
        Dataset<TInput> data, Func<TInput, Tensor> predict, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(predict);
        return Predict(data, Begin, predict, cancellationToken);

        void Begin()
        {
            if (!Strategy.Layout.RunsModel) return;
            throw new NotSupportedException(
                $"{Strategy.GetType().Name} runs the forward pass itself, so it cannot take a predict function: use the overload of " +
                $"{nameof(Trainer)} that takes only the data");
        }
    }

    /// <param name="data">The same on every rank.</param>
    /// <param name="begin">Called when the model is attached.</param>
    /// <param name="predict">Runs it; null where another rank has the output.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    private protected Task<Tensor> Predict<TInput>(
        Dataset<TInput> data, Action begin, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        ArgumentNullException.ThrowIfNull(data);
        if (data.IsOfThisRank)
        {
            throw new NotSupportedException(
                "predictions over per-rank datasets have no global order: pass the same dataset on every rank, " +
                "or call the model directly");
        }

        return Run("predict", () =>
        {
            PrepareToMeasure(data);
            Strategy.SynchronizeBuffers();
            using var modes = TrainingModes.Evaluate(model);
            using var noGradient = no_grad();
            using DisposeScope scope = NewDisposeScope();
            begin();
            List<(int Start, Tensor Rows)> own = RunOwn(data, predict, cancellationToken);
            return Gather(own, data.Count, cancellationToken).DetachFromDisposeScope();
        }, cancellationToken);
    }

    /// <summary>Returns this rank's part of the output, and its place.</summary>
    private List<(int Start, Tensor Rows)> RunOwn<TInput>(
        Dataset<TInput> data, Func<TInput, Tensor?> predict, CancellationToken cancellationToken)
    {
        var sampler = new DistributedSampler(data.Count, BatchSize, Strategy.Rank, Strategy.WorldSize, shuffle: false);
        Device device = ModelDevice;
        SampleRange[] shares = [.. Enumerable.Range(0, sampler.BatchesPerEpoch).Select(sampler.Share)
            .Where(share => share.Count > 0 || Strategy.Layout.ForwardIsCollective)];
        IEnumerable<SharedSamples<TInput>> steps = shares.Select(share => new SharedSamples<TInput>(data, device, sampler.Order, share, 1));
        var own = new List<(int, Tensor)>();
        foreach ((SampleRange share, SharedSamples<TInput> step) in shares.Zip(ReadAhead.Of(steps, data.IsInMemory ? 0 : StepsAhead)))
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
        if (all.Any(static rank => rank[0] > 0)) throw Canceled("the prediction", cancellationToken);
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
