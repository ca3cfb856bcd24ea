using System.Numerics.Tensors;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Compression;

/// <summary>
/// The method that <c>auto</c> stands for: the quickest between these ranks, measured at the start, and again when exchanges take half or
/// twice the time that they took after the last choice.
/// </summary>
/// <remarks>
/// The candidates are <c>none</c>, <c>fp16</c>, <c>int8</c>, <c>qsgd:4</c>, <c>powersgd:4</c> and <c>topk:0.01</c>. A lossier method wins
/// only if it is 1.2 times faster. The time that triggers a new benchmark is the best of 16 steps, and benchmarks use at most 2% of
/// training time. Residuals survive a change of method.
/// </remarks>
internal sealed class AutoCompression
{
    // From the most faithful on; benchmarks/README.md has the accuracy of each but powersgd:4.
    private static readonly CompressionSpec[] Candidates =
        [.. new[] { "none", "fp16", "int8", "qsgd:4", "powersgd:4", "topk:0.01" }.Select(CompressionSpec.Parse)];

    private const int Repetitions = 3;
    private const int MaxValues = 1 << 20;

    // A less faithful method has to be worth it.
    private const double WorthwhileGain = 1.2;

    // The quickest of so many steps says what the line can do, whatever else held single ones up.
    private const int Window = 16;

    private const double NetworkChangeFactor = 2;

    // Whatever the line does, no more than a fiftieth of the time goes into choosing.
    private const double MinPause = 50;

    private readonly ProcessGroup group;
    private readonly CompressionOptions options;
    private readonly List<ParameterSlot> slots = [];
    private readonly int length;
    private readonly long largestParameter;
    private double[] fastestSeconds = [];
    private double baselineSeconds;
    private int steps;
    private long chosenAt;
    private TimeSpan benchmarkTime;

    /// <summary>Chooses. Collective.</summary>
    /// <param name="group">The ranks, which always choose the same.</param>
    /// <param name="options">With auto as the common method.</param>
    /// <param name="model">Says which parameters are averaged.</param>
    public AutoCompression(ProcessGroup group, CompressionOptions options, nn.Module model)
    {
        (this.group, this.options) = (group, options);
        foreach ((string name, var parameter) in model.named_parameters())
        {
            if (!parameter.requires_grad || options.Rules.Of(name) != CompressionSpec.Auto) continue;
            largestParameter = Math.Max(largestParameter, parameter.numel());
            if (length + parameter.numel() > MaxValues) continue;
            slots.Add(ParameterSlot.Of("", length, parameter.shape));
            length += (int)parameter.numel();
        }

        Method = Choose();
    }

    /// <summary>The chosen method.</summary>
    public CompressionSpec Method { get; private set; }

    /// <summary>Begins anew to learn how long exchanges take, which are others from now on.</summary>
    /// <param name="exchanges">Their number in each step.</param>
    public void ResetTimings(int exchanges)
    {
        fastestSeconds = new double[exchanges];
        (steps, baselineSeconds) = (0, 0);
    }

    /// <summary>Looks after each step whether the line is still the one that the method was chosen for. Collective.</summary>
    /// <param name="exchanges">How long each exchange of the step took on this rank.</param>
    /// <returns>Whether the method is another one now: after the same step on all ranks.</returns>
    public bool ReselectIfNetworkChanged(IEnumerable<TimeSpan> exchanges)
    {
        foreach ((int i, TimeSpan time) in exchanges.Index())
        {
            fastestSeconds[i] = steps == 0 ? time.TotalSeconds : Math.Min(fastestSeconds[i], time.TotalSeconds);
        }

        if (++steps < Window) return false;
        steps = 0;
        // Of all ranks, the last to come to an exchange has waited for nothing but the line.
        double[] minima = [.. fastestSeconds, options.Clock.GetElapsedTime(chosenAt) / benchmarkTime];
        group.AllReduce(minima.AsSpan(), ReduceOperation.Min);
        double now = TensorPrimitives.Sum<double>(minima.AsSpan(0, fastestSeconds.Length));
        if (baselineSeconds == 0) baselineSeconds = now;
        if (minima[^1] < MinPause || (now <= baselineSeconds * NetworkChangeFactor && now * NetworkChangeFactor >= baselineSeconds)) return false;
        CompressionSpec before = Method;
        Method = Choose();
        ResetTimings(fastestSeconds.Length);
        return Method != before;
    }

    private CompressionSpec Choose()
    {
        long start = options.Clock.GetTimestamp();
        double[] seconds = [.. Candidates.Select(spec => FitsModel(spec) ? Measure(spec) : double.PositiveInfinity)];
        // The slowest rank's count.
        group.AllReduce(seconds.AsSpan(), ReduceOperation.Max);
        int best = 0;
        for (int i = 1; i < seconds.Length; i++)
        {
            if (seconds[i] * WorthwhileGain < seconds[best]) best = i;
        }

        chosenAt = options.Clock.GetTimestamp();
        benchmarkTime = options.Clock.GetElapsedTime(start, chosenAt);
        return Candidates[best];
    }

    private bool FitsModel(CompressionSpec spec) =>
        largestParameter <= VectorLimit.CountMaxValues(spec, options.WarmupSteps, group.WorldSize);

    /// <summary>Returns the seconds of one average of a made-up gradient, the waiting for the network and the computing together.</summary>
    private double Measure(CompressionSpec spec)
    {
        var average = new CompressedAverage(group, spec, options, slots, length, index: 0);
        var random = new SplitMix64(options.Seed, group.Rank);
        var values = new float[length];
        double best = double.PositiveInfinity;
        for (int i = 0; i < Repetitions; i++)
        {
            // The cube of a uniform number is about as heavy-tailed as gradients are.
            foreach (ref float value in values.AsSpan()) value = (float)Math.Pow((2 * random.NextDouble()) - 1, 3);
            group.Barrier();
            long start = options.Clock.GetTimestamp();
            average.Average(values);
            average.FinishStep(true);
            // The first one compiles code and fills an emulated network's bucket.
            if (i > 0) best = Math.Min(best, options.Clock.GetElapsedTime(start).TotalSeconds);
        }

        return best;
    }
}
