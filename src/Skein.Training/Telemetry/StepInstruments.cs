using System.Diagnostics.Metrics;
using Skein.Training.Planning;
using static TorchSharp.torch;

namespace Skein.Training.Telemetry;

/// <summary>
/// The numbers that steps change, kept here until a listener asks. A step leaves nothing of a listener in the processor's caches, so that
/// handing each number on would cost many times what it does in a loop. Thread-safe.
/// </summary>
internal sealed class StepInstruments
{
    private readonly Lock gate = new();
    private StepPhases spent;
    private long samples;
    private double? loss;
    private double? learningRate;
    private double? norm;
    private double? distance;
    private double? timesPlanned;

    public StepInstruments(Meter meter)
    {
        meter.CreateObservableCounter("skein.training.phase.time", PhaseTimes, "s", "Time spent in each phase of the steps");
        meter.CreateObservableCounter("skein.training.samples", () => samples, "{sample}", "Samples of the global batches");
        meter.CreateObservableCounter(
            "skein.training.communication.overlapped", () => spent.Overlapped.TotalSeconds, "s",
            "Time that collectives went on beside the computation");
        Gauge("skein.training.loss", () => loss, "Mean loss over the last global batch");
        Gauge("skein.training.learning_rate", () => learningRate, "Learning rate of the last step");
        Gauge("skein.training.gradient.norm", () => norm, "Norm of the gradients before clipping, when it was last measured");
        Gauge("skein.training.consensus.distance", () => distance, "Distance of a gossip's models from their mean, when last measured");
        Gauge("skein.training.step.times_planned", () => timesPlanned, "Time of the last step over that which its plan expects");
        meter.CreateObservableGauge(
            "skein.training.tensors", static () => Tensor.TotalCount, "{tensor}", "Tensors of LibTorch that the process has not disposed");
        // LibTorch keeps no count of its own on the processor.
        meter.CreateObservableGauge(
            "skein.training.native.memory", NativeBytes, "By", "Memory that native code has not freed: LibTorch's tensors above all");

        void Gauge(string name, Func<double?> read, string description) =>
            meter.CreateObservableGauge(name, () => IfKnown(read), "1", description);
    }

    public void Add(in StepInfo step)
    {
        lock (gate)
        {
            (loss, learningRate, timesPlanned) = (step.Loss, step.LearningRate, step.TimesPlanned);
            (norm, distance) = (step.GradientNorm ?? norm, step.ConsensusDistance ?? distance);
            samples += step.Samples;
            spent = spent.Plus(step.Phases);
        }
    }

    private IEnumerable<Measurement<double>> IfKnown(Func<double?> read)
    {
        lock (gate) return read() is { } value ? [new Measurement<double>(value)] : [];
    }

    private IEnumerable<Measurement<double>> PhaseTimes()
    {
        lock (gate)
        {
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
            return [new Measurement<long>(ProcessMemory.InUse)];
        }
        catch (PlatformNotSupportedException)
        {
            return [];
        }
    }
}
