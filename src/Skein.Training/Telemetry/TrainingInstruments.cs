using System.Diagnostics;
using System.Diagnostics.Metrics;
using Skein.Training.Elastic;
using Skein.Training.Planning;
using static TorchSharp.torch;

namespace Skein.Training.Telemetry;

/// <summary>
/// The instruments of a training: the meter and the activities <c>Skein.Training</c>. Without a listener it costs a few comparisons a step.
/// </summary>
internal static class TrainingInstruments
{
    private const string Name = "Skein.Training";
    private static readonly Meter Meter = CreateMeter();

    private static readonly Histogram<double> StepDuration = Meter.CreateHistogram<double>(
        "skein.training.step.duration", "s", "Time from the end of one optimizer step to that of the next", null,
        new InstrumentAdvice<double>
        {
            HistogramBucketBoundaries = [1e-3, 2e-3, 5e-3, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 100],
        });
    private static readonly Counter<double> PhaseTime = Meter.CreateCounter<double>(
        "skein.training.phase.time", "s", "Time spent in each phase of the steps");
    private static readonly Counter<long> Samples = Meter.CreateCounter<long>(
        "skein.training.samples", "{sample}", "Samples of the global batches");
    private static readonly Gauge<double> Loss = Meter.CreateGauge<double>(
        "skein.training.loss", "1", "Mean loss over the last global batch");
    private static readonly Gauge<double> LearningRate = Meter.CreateGauge<double>(
        "skein.training.learning_rate", "1", "Learning rate of the last step");
    private static readonly Gauge<double> GradientNorm = Meter.CreateGauge<double>(
        "skein.training.gradient.norm", "1", "Norm of the gradients before clipping, when it was last measured");
    private static readonly Gauge<double> Consensus = Meter.CreateGauge<double>(
        "skein.training.consensus.distance", "1", "Distance of the models of a gossip from their mean, when it was last measured");
    private static readonly Counter<double> Overlapped = Meter.CreateCounter<double>(
        "skein.training.communication.overlapped", "s", "Time that collectives went on beside the computation");
    private static readonly Gauge<long> Tensors = Meter.CreateGauge<long>(
        "skein.training.tensors", "{tensor}", "Tensors of LibTorch that the process has not disposed");
    private static readonly Gauge<double> EvaluationLoss = Meter.CreateGauge<double>(
        "skein.training.evaluation.loss", "1", "Mean loss of the last evaluation");
    private static readonly Gauge<double> Accuracy = Meter.CreateGauge<double>(
        "skein.training.evaluation.accuracy", "1", "Part of the samples that the last evaluation found classified rightly");
    private static readonly Counter<long> Checkpoints = Meter.CreateCounter<long>(
        "skein.training.checkpoints", "{checkpoint}", "Checkpoints that are complete");
    private static readonly Gauge<long> Generation = Meter.CreateGauge<long>(
        "skein.training.generation", "1", "How often the ranks of an elastic job have met again");
    private static readonly Gauge<int> Ranks = Meter.CreateGauge<int>(
        "skein.training.ranks", "{rank}", "Ranks of an elastic job");
    private static readonly Counter<int> Lost = Meter.CreateCounter<int>(
        "skein.training.ranks.lost", "{rank}", "Ranks that an elastic job has lost");
    private static readonly Counter<int> Joined = Meter.CreateCounter<int>(
        "skein.training.ranks.joined", "{rank}", "Ranks that have come into an elastic job");
    private static readonly Counter<long> StepsLost = Meter.CreateCounter<long>(
        "skein.training.steps.lost", "{step}", "Steps that were made again after a loss");

    private static readonly (KeyValuePair<string, object?> Tag, Func<StepPhases, TimeSpan> Time)[] Phases =
    [
        Phase("data", static phases => phases.Data),
        Phase("forward", static phases => phases.Forward),
        Phase("backward", static phases => phases.Backward),
        Phase("communication", static phases => phases.Communication),
        Phase("optimizer", static phases => phases.Optimizer),
        Phase("checkpoint", static phases => phases.Checkpoint),
        Phase("other", static phases => phases.Other),
    ];

    /// <summary>Fits, evaluations, steps and checkpoints.</summary>
    public static ActivitySource Activities { get; } = new(Name);

    /// <summary>Tells of a step.</summary>
    public static void Record(in StepInfo step)
    {
        StepDuration.Record(step.Phases.Total.TotalSeconds);
        Samples.Add(step.Samples);
        Loss.Record(step.Loss);
        LearningRate.Record(step.LearningRate);
        if (step.GradientNorm is { } norm) GradientNorm.Record(norm);
        if (step.ConsensusDistance is { } distance) Consensus.Record(distance);
        Overlapped.Add(step.Phases.Overlapped.TotalSeconds);
        Tensors.Record(Tensor.TotalCount);
        if (!PhaseTime.Enabled) return;
        foreach ((KeyValuePair<string, object?> tag, Func<StepPhases, TimeSpan> time) in Phases)
        {
            PhaseTime.Add(time(step.Phases).TotalSeconds, tag);
        }
    }

    /// <summary>Tells of an evaluation.</summary>
    public static void Record(EvaluationReport evaluation)
    {
        EvaluationLoss.Record(evaluation.Loss);
        if (evaluation.Accuracy is { } accuracy) Accuracy.Record(accuracy);
    }

    /// <summary>Tells of ranks that have met again.</summary>
    public static void Record(TrainingGeneration generation)
    {
        Generation.Record(generation.Generation);
        Ranks.Record(generation.WorldSize);
        Lost.Add(generation.Lost);
        Joined.Add(generation.Joined);
        StepsLost.Add(generation.StepsLost);
    }

    /// <summary>Tells of a checkpoint that is complete.</summary>
    public static void RecordCheckpoint() => Checkpoints.Add(1);

    private static Meter CreateMeter()
    {
        var meter = new Meter(Name);
        // LibTorch keeps no count on the processor. The allocator goes through its lists for one, so only when somebody asks.
        meter.CreateObservableGauge(
            "skein.training.native.memory", NativeBytes, "By", "Memory that native code has not freed: LibTorch's tensors above all");
        return meter;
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

    private static (KeyValuePair<string, object?> Tag, Func<StepPhases, TimeSpan> Time) Phase(
        string name, Func<StepPhases, TimeSpan> time) => (new KeyValuePair<string, object?>("skein.training.phase", name), time);
}
