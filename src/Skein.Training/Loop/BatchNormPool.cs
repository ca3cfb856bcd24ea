using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Pools several workers' running statistics of batch norm layers into those of all their samples.</summary>
internal sealed class BatchNormPool(BatchNorm[] layers)
{
    // For each channel, the weighted sums of the mean, of the second moment and of the variance's logarithm.
    private const int SumsPerChannel = 3;

    // The last element is the sum of the weights.
    private readonly double[] sums = new double[(SumsPerChannel * layers.Sum(static layer => layer.running_mean!.numel())) + 1];

    /// <summary>Whether no statistics with a weight have been added.</summary>
    public bool IsEmpty => sums[^1] == 0;

    /// <summary>Adds the layers' current statistics, with a weight such as the number of samples that they describe.</summary>
    public void Add(double weight)
    {
        if (weight == 0) return;
        int next = 0;
        foreach (BatchNorm layer in layers)
        {
            foreach ((double mean, double variance) in Read(layer.running_mean!).Zip(Read(layer.running_var!)))
            {
                sums[next++] += weight * mean;
                sums[next++] += weight * (variance + (mean * mean));
                sums[next++] += weight * Math.Log(variance + layer.eps);
            }
        }

        sums[^1] += weight;
    }

    /// <summary>Adds what the other ranks have added. Collective.</summary>
    public void SumOverRanks(Strategy strategy) => strategy.Sum(sums);

    /// <summary>
    /// Returns the pooled variance over the geometric mean of the workers' variances, for the median channel of the layer where that is
    /// largest. It is 1 if the workers agree, and grows as their means or their variances differ.
    /// </summary>
    public double MeasureDisagreement() => ListLayers().Max(static entry =>
    {
        var ratios = entry.Channels.Select(channel => (channel.Variance + entry.Layer.eps) / channel.TypicalVariance);
        return ratios.Order().ElementAt(entry.Channels.Length / 2);
    });

    /// <summary>Gives the layers the pooled statistics.</summary>
    public void Apply()
    {
        foreach ((BatchNorm layer, Channel[] channels) in ListLayers())
        {
            using DisposeScope scope = NewDisposeScope();
            HostStaging.Upload(tensor(Array.ConvertAll(channels, static channel => channel.Mean)), layer.running_mean!);
            HostStaging.Upload(tensor(Array.ConvertAll(channels, static channel => channel.Variance)), layer.running_var!);
        }
    }

    private static double[] Read(Tensor values)
    {
        using DisposeScope scope = NewDisposeScope();
        return [.. HostStaging.ToHost(values.to(float64)).data<double>()];
    }

    private IEnumerable<(BatchNorm Layer, Channel[] Channels)> ListLayers()
    {
        double weight = sums[^1];
        int next = 0;
        foreach (BatchNorm layer in layers)
        {
            var channels = new Channel[layer.running_mean!.numel()];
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

    private readonly record struct Channel(double Mean, double Variance, double TypicalVariance);
}
