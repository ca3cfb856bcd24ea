using System.Diagnostics.Metrics;
using Skein.Training.Reports;
using static TorchSharp.torch;

namespace Skein.Training.Telemetry;

/// <summary>
/// The numbers that steps change, kept here until a listener asks. A step leaves nothing of a listener in the processor's caches, so that
/// handing each number on would cost many times what it does in a loop. Thread-safe.
/// </summary>
internal sealed class StepInstruments
{
    // A histogram cannot be asked: it gets so many steps at once, and the rest when the phases are asked for.
    private const int Batch = 64;

    private readonly Lock gate = new();
    private readonly Histogram<double> duration;
    private readonly List<double> durations = new(Batch);
    private StepPhases spent;
    private long samples;

    public StepInstruments(Meter meter)
    {
        duration = meter.CreateHistogram<double>(
            "skein.training.step.duration", "s", "Time between the ends of consecutive optimizer steps", null,
            new InstrumentAdvice<double>
            {
                HistogramBucketBoundaries = [1e-3, 2e-3, 5e-3, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 100],
            });
        meter.CreateObservableCounter("skein.training.phase.time", PhaseTimes, "s", "Time spent in each phase of the steps");
        meter.CreateObservableCounter("skein.training.samples", () => samples, "{sample}",
            "Number of samples trained on, across all ranks");
        meter.CreateObservableCounter(
            "skein.training.communication.overlapped", () => spent.Overlapped.TotalSeconds, "s",
            "Time during which collectives overlapped with computation");
        Gauge("skein.training.loss", static run => run.Loss, "Mean loss over the last global batch");
        Gauge("skein.training.learning_rate", static run => run.LearningRate, "Learning rate of the last step");
        Gauge("skein.training.gradient.norm", static run => run.Norm,
            "Norm of the gradients before clipping, when it was last measured");
        Gauge("skein.training.consensus.distance", static run => run.Distance,
            "Distance of the gossip workers' models from their mean, when last measured");
        Gauge("skein.training.step.times_planned", static run => run.TimesPlanned,
            "Ratio of the last step's time to the planned step time");
        meter.CreateObservableGauge(
            "skein.training.tensors", static () => Tensor.TotalCount, "{tensor}", "Number of undisposed LibTorch tensors in this process");
        // LibTorch keeps no count of its own on the processor.
        meter.CreateObservableGauge(
            "skein.training.native.memory", NativeBytes, "By", "Native memory in use, mostly by LibTorch tensors");

        void Gauge(string name, Func<GaugeValues, double?> read, string description) =>
            meter.CreateObservableGauge(name, () => RunGauges.Observe(read), "1", description);
    }

    public void Add(in StepInfo step)
    {
        double? loss = step.LacksLoss ? null : step.Loss;
        RunGauges.Current.Set(new(loss, step.LearningRate, step.GradientNorm, step.ConsensusDistance, step.TimesPlanned));
        lock (gate)
        {
            samples += step.Samples;
            spent = spent.Plus(step.Phases);
            if (duration.Enabled) durations.Add(step.Phases.Total.TotalSeconds);
            if (durations.Count == Batch) HandOnDurations();
        }
    }

    private void HandOnDurations()
    {
        foreach (double seconds in durations) duration.Record(seconds);
        durations.Clear();
    }

    private IEnumerable<Measurement<double>> PhaseTimes()
    {
        lock (gate)
        {
            HandOnDurations();
            return
            [
                Of("data", spent.Data), Of("forward", spent.Forward), Of("backward", spent.Backward),
                Of("communication", spent.Communication), Of("optimizer", spent.Optimizer), Of("checkpoint", spent.Checkpoint),
                Of("other", spent.Other),
            ];
        }

        static Measurement<double> Of(string phase, TimeSpan time) =>
            new(time.TotalSeconds, new KeyValuePair<string, object?>("skein.training.phase", phase));
    }

    private static IEnumerable<Measurement<long>> NativeBytes()
    {
        try
        {
            return [new Measurement<long>(ProcessMemory.Current.InUse)];
        }
        catch (PlatformNotSupportedException)
        {
            return [];
        }
    }
}
