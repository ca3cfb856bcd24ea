using Skein.Federated.Strategies;
using Skein.Training.Data;
using Skein.Training.Models;
using TorchSharp;

namespace Skein.Federated.Clients;

/// <summary>
/// Measures the <see cref="RunningStatistics"/> of an averaged model on a client's samples. Those that the clients send with their updates
/// describe the clients' own weights, whose mean has smaller activations, and the error grows from layer to layer.
/// </summary>
internal sealed partial class ClientModel
{
    private const int MaxMeasured = 512, SmallestMeasuredBatch = 4, LargestMeasuredBatch = 32;

    /// <summary>Returns a client's part of the sum that <see cref="StatisticsAveraging.ApplyMeasured"/> takes.</summary>
    /// <param name="vector">The global model.</param>
    /// <param name="data">The data set.</param>
    /// <param name="samples">The indices of the client's samples.</param>
    /// <param name="cancellationToken">Stops after the current batch.</param>
    public long[] MeasureStatistics(
        ReadOnlySpan<float> vector, Dataset<(Tensor Features, Tensor Labels)> data, IReadOnlyList<int> samples,
        CancellationToken cancellationToken)
    {
        // A single sample may have no variance.
        if (samples.Count < 2) return new long[Statistics.Length + 1];
        Write(vector);
        buffers.EnterTraining();
        int batchSize = Math.Clamp(EvaluationBatch.SizeFor(data), SmallestMeasuredBatch, LargestMeasuredBatch);
        AverageStatistics(data, SpreadBatches(samples, batchSize), cancellationToken);
        Statistics.CheckRange();

        var measured = new float[Statistics.Length];
        Statistics.Read(measured);
        var sum = new FixedPointSum();
        sum.Add(measured, samples.Count);
        return sum.ToArray();
    }

    // Images are listed by class, so every batch takes its samples from the whole list.
    private static IEnumerable<long[]> SpreadBatches(IReadOnlyList<int> samples, int batchSize)
    {
        int count = Math.Min(samples.Count, MaxMeasured);
        int batches = (count + batchSize - 1) / batchSize;
        return Enumerable.Range(0, count)
            .GroupBy(place => place % batches, place => (long)samples[(int)((long)place * samples.Count / count)])
            .Select(static batch => batch.ToArray());
    }

    private void AverageStatistics(
        Dataset<(Tensor Features, Tensor Labels)> data, IEnumerable<long[]> batches, CancellationToken cancellationToken)
    {
        using var average = new BatchNormAverage([.. model.modules().Select(BatchNormView.Find).OfType<BatchNormView>()]);
        using var noGradient = no_grad();
        foreach (long[] batch in batches)
        {
            cancellationToken.ThrowIfCancellationRequested();
            using DisposeScope scope = NewDisposeScope();
            average.BeginBatch(weight: 1);
            model.call(data.Gather(batch, CPU).Features);
        }
    }
}
