using System.Numerics.Tensors;
using Skein.Core.Numerics;
using static TorchSharp.torch;

namespace Skein.Training.Compression;

/// <summary>
/// Implements <c>--compression auto</c>: benchmarks several compression methods on these ranks, and selects the fastest. It benchmarks at
/// the start, and again whenever the communication time of a step has halved or doubled since the last selection.
/// </summary>
/// <remarks>
/// The candidates are <c>none</c>, <c>fp16</c>, <c>int8</c>, <c>qsgd:4</c>, <c>powersgd:4</c> and <c>topk:0.01</c>. A lossier method wins
/// only if it is 1.2 times faster. The time that triggers a new benchmark is the best of 16 steps, and benchmarks use at most 2% of
/// training time. Residuals survive a change of method.
/// </remarks>
internal sealed class AutoCompression
{
    // In order of increasing loss of information. benchmarks/README.md has the accuracy of each but powersgd:4.
    private static readonly CompressionSpec[] Candidates =
        [.. new[] { "none", "fp16", "int8", "qsgd:4", "powersgd:4", "topk:0.01" }.Select(CompressionSpec.Parse)];

    private const int Repetitions = 3;
    private const int MaxBenchmarkValues = 1 << 20;

    // The speedup that a lossier method needs in order to win.
    private const double WorthwhileGain = 1.2;

    // The fastest of this many steps shows the network's speed, whatever else delayed single steps.
    private const int WindowSteps = 16;

    private const double NetworkChangeFactor = 2;

    // The pause between two benchmarks, in multiples of a benchmark's duration. It limits them to 2% of the training time.
    private const double MinPauseRatio = 50;

    private readonly ProcessGroup group;
    private readonly CompressionOptions options;
    private readonly List<ParameterSlot> slots = [];
    private readonly int benchmarkLength;
    private readonly long largestParameter;

    // The shortest time of each all-reduce in the current window, and the sum of those times in the first window after a selection.
    private double[] fastestSeconds = [];
    private double baselineSeconds;
    private int steps;
    private long chosenAt;
    private TimeSpan benchmarkTime;

    /// <summary>Runs the first benchmark. Collective.</summary>
    /// <param name="group">The ranks, which always select the same method.</param>
    /// <param name="options">The compression options, whose default method is <c>auto</c>.</param>
    /// <param name="model">The model, whose parameter shapes the benchmark uses.</param>
    public AutoCompression(ProcessGroup group, CompressionOptions options, nn.Module model)
    {
        this.group = group;
        this.options = options;
        foreach ((string name, var parameter) in model.named_parameters())
        {
            if (!parameter.requires_grad || options.Rules.Of(name) != CompressionSpec.Auto) continue;
            largestParameter = Math.Max(largestParameter, parameter.numel());
            if (benchmarkLength + parameter.numel() > MaxBenchmarkValues) continue;
            slots.Add(ParameterSlot.Of("", benchmarkLength, parameter.shape));
            benchmarkLength += (int)parameter.numel();
        }

        Method = SelectFastest();
    }

    /// <summary>The chosen method.</summary>
    public CompressionSpec Method { get; private set; }

    /// <summary>Discards the measured communication times, because the buckets or the method have changed.</summary>
    /// <param name="exchanges">The number of all-reduces in each step.</param>
    public void ResetTimings(int exchanges)
    {
        fastestSeconds = new double[exchanges];
        steps = 0;
        baselineSeconds = 0;
    }

    /// <summary>Call this after each step. It selects a method again if the network's speed has changed. Collective.</summary>
    /// <param name="exchanges">The time that each all-reduce of the step took on this rank.</param>
    /// <returns>Whether the method has changed, which happens after the same step on all ranks.</returns>
    public bool ReselectIfNetworkChanged(IEnumerable<TimeSpan> exchanges)
    {
        foreach ((int i, TimeSpan time) in exchanges.Index())
        {
            fastestSeconds[i] = steps == 0 ? time.TotalSeconds : Math.Min(fastestSeconds[i], time.TotalSeconds);
        }

        if (++steps < WindowSteps) return false;
        steps = 0;

        // Use the minimum over the ranks: the last rank to reach an all-reduce has waited only for the network.
        // The pause since the last benchmark travels in the same all-reduce, so that all ranks decide alike.
        double[] minima = [.. fastestSeconds, options.Clock.GetElapsedTime(chosenAt) / benchmarkTime];
        group.AllReduce(minima.AsSpan(), ReduceOperation.Min);
        double seconds = TensorPrimitives.Sum<double>(minima.AsSpan(0, fastestSeconds.Length));
        double pauseRatio = minima[^1];
        if (baselineSeconds == 0) baselineSeconds = seconds;
        bool isUnchanged = seconds <= baselineSeconds * NetworkChangeFactor && seconds * NetworkChangeFactor >= baselineSeconds;
        if (pauseRatio < MinPauseRatio || isUnchanged) return false;

        CompressionSpec previous = Method;
        Method = SelectFastest();
        ResetTimings(fastestSeconds.Length);
        return Method != previous;
    }

    private CompressionSpec SelectFastest()
    {
        long start = options.Clock.GetTimestamp();
        double[] seconds = [.. Candidates.Select(spec => FitsModel(spec) ? Benchmark(spec) : double.PositiveInfinity)];
        // A method is as slow as its slowest rank.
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

    /// <summary>Returns the seconds that one average of a synthetic gradient takes, including both computation and communication.</summary>
    private double Benchmark(CompressionSpec spec)
    {
        var average = new CompressedAverage(group, spec, options, slots, benchmarkLength, index: 0);
        var random = new SplitMix64(options.Seed, group.Rank);
        var values = new float[benchmarkLength];
        double best = double.PositiveInfinity;
        for (int i = 0; i < Repetitions; i++)
        {
            // The cube of a uniform number is about as heavy-tailed as gradients are.
            foreach (ref float value in values.AsSpan()) value = (float)Math.Pow((2 * random.NextDouble()) - 1, 3);
            group.Barrier();
            long start = options.Clock.GetTimestamp();
            average.Average(values);
            average.FinishStep(true);
            // The first repetition is a warm-up: it runs the JIT compiler, and uses up an emulated network's burst allowance.
            if (i > 0) best = Math.Min(best, options.Clock.GetElapsedTime(start).TotalSeconds);
        }

        return best;
    }
}
