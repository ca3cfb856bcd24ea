using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>Combines the batch norm running statistics of several workers into the mean and variance of all their samples.</summary>
internal sealed class BatchNormPool(BatchNormView[] layers)
{
    // For each channel, the weighted sums of the mean, of the second moment and of the variance's logarithm.
    private const int SumsPerChannel = 3;

    // Two ranks reach this disagreement if their standard deviations differ by half, or their means by 0.6 standard deviations.
    private const double MaxDisagreement = 1.1;

    // With the default momentum, this many batches replace more than half of the running statistics.
    private const int MaxMissedBatches = 8;

    // The last element is the sum of the weights.
    private readonly double[] sums = new double[(SumsPerChannel * layers.Sum(static layer => layer.Mean.numel())) + 1];

    /// <summary>Whether no statistics with a weight have been added.</summary>
    public bool IsEmpty => sums[^1] == 0;

    /// <summary>Whether the workers' statistics differ by more than chance.</summary>
    public bool Disagrees => MeasureDisagreement() > MaxDisagreement;

    /// <summary>Whether <see cref="OfRanks"/> has left out rank 0, because its stream has ended early.</summary>
    public bool IsMainStale { get; private init; }

    /// <summary>Pools the current running statistics of ranks that step together. Returns null if none has any. Collective.</summary>
    public static BatchNormPool? OfRanks(BatchNormView[] layers, Strategy strategy)
    {
        // A rank whose stream has ended early has the statistics of earlier weights.
        double tracked = layers.Max(static layer => layer.Batches?.ReadNumber() ?? 0);
        double[][] trackedByRank = strategy.Gather([tracked]);
        double minTracked = trackedByRank.Max(static row => row[0]) - MaxMissedBatches;

        var pooled = new BatchNormPool(layers) { IsMainStale = trackedByRank[0][0] < minTracked };
        if (tracked >= minTracked) pooled.Add(strategy.RelativeBatchSize);
        pooled.AllReduce(strategy);
        return pooled.IsEmpty ? null : pooled;
    }

    /// <summary>Adds the layers' current statistics, with a weight such as the number of samples that they describe.</summary>
    public void Add(double weight)
    {
        if (weight == 0) return;
        int next = 0;
        foreach (BatchNormView layer in layers)
        {
            foreach ((double mean, double variance) in Read(layer.Mean).Zip(Read(layer.Variance)))
            {
                sums[next++] += weight * mean;
                sums[next++] += weight * (variance + (mean * mean));
                sums[next++] += weight * Math.Log(variance + layer.Epsilon);
            }
        }

        sums[^1] += weight;
    }

    /// <summary>Sums the added statistics over all ranks. Collective.</summary>
    public void AllReduce(Strategy strategy) => strategy.Sum(sums);

    /// <summary>Copies the pooled statistics into the layers.</summary>
    public void Apply()
    {
        foreach ((BatchNormView layer, Channel[] channels) in ListLayers())
        {
            using DisposeScope scope = NewDisposeScope();
            HostStaging.Upload(tensor(Array.ConvertAll(channels, static channel => channel.Mean)), layer.Mean);
            HostStaging.Upload(tensor(Array.ConvertAll(channels, static channel => channel.Variance)), layer.Variance);
        }
    }

    private static double[] Read(Tensor values)
    {
        using DisposeScope scope = NewDisposeScope();
        return HostStaging.ToHost(values.to(float64)).ToArray<double>();
    }

    /// <summary>
    /// Returns 1 if the workers' statistics are equal, and more as their means or variances differ. For a channel, the measure is the
    /// pooled variance divided by the geometric mean of the workers' variances. The result is the maximum, over the layers, of the median
    /// over the channels.
    /// </summary>
    private double MeasureDisagreement() => ListLayers().Max(static entry =>
    {
        var ratios = entry.Channels.Select(channel => (channel.Variance + entry.Layer.Epsilon) / channel.GeometricMeanVariance);
        return ratios.Order().ElementAt(entry.Channels.Length / 2);
    });

    private IEnumerable<(BatchNormView Layer, Channel[] Channels)> ListLayers()
    {
        double weight = sums[^1];
        int next = 0;
        foreach (BatchNormView layer in layers)
        {
            var channels = new Channel[layer.Mean.numel()];
            for (int i = 0; i < channels.Length; i++)
            {
                double mean = sums[next++] / weight;
                double secondMoment = sums[next++] / weight;
                double logVariance = sums[next++] / weight;
                channels[i] = new(mean, Math.Max(0, secondMoment - (mean * mean)), Math.Exp(logVariance));
            }

            yield return (layer, channels);
        }
    }

    private readonly record struct Channel(double Mean, double Variance, double GeometricMeanVariance);
}
