using System.Diagnostics;
using System.Diagnostics.Metrics;
using Skein.Training.Reports;

namespace Skein.Training.Telemetry;

/// <summary>
/// The instruments of a training: the meter and the activities <c>Skein.Training</c>. Without a listener it costs a few additions a step.
/// </summary>
internal static class TrainingInstruments
{
    private const string Name = "Skein.Training";
    private static readonly Meter Meter = new(Name);
    private static readonly StepInstruments Steps = new(Meter);

    private static readonly Gauge<double> EvaluationLoss = Meter.CreateGauge<double>(
        "skein.training.evaluation.loss", "1", "Mean loss of the last evaluation");
    private static readonly Gauge<double> Accuracy = Meter.CreateGauge<double>(
        "skein.training.evaluation.accuracy", "1", "Accuracy of the last evaluation");
    private static readonly Counter<long> Checkpoints = Meter.CreateCounter<long>(
        "skein.training.checkpoints", "{checkpoint}", "Number of completed checkpoints");
    private static readonly Gauge<long> Generation = Meter.CreateGauge<long>(
        "skein.training.generation", "1", "Number of times the elastic job has re-formed its process group");
    private static readonly Gauge<int> Ranks = Meter.CreateGauge<int>(
        "skein.training.ranks", "{rank}", "Current number of ranks in the elastic job");
    private static readonly Counter<int> Lost = Meter.CreateCounter<int>(
        "skein.training.ranks.lost", "{rank}", "Number of ranks that the elastic job has lost");
    private static readonly Counter<int> Joined = Meter.CreateCounter<int>(
        "skein.training.ranks.joined", "{rank}", "Number of ranks that have joined the elastic job");
    private static readonly Counter<long> StepsLost = Meter.CreateCounter<long>(
        "skein.training.steps.lost", "{step}", "Number of steps repeated after a rank failure");

    /// <summary>Fits, evaluations, steps and checkpoints.</summary>
    public static ActivitySource Activities { get; } = new(Name);

    /// <summary>Tells of a step.</summary>
    public static void Record(in StepInfo step) => Steps.Add(step);

    /// <summary>Publishes the instruments in a process that takes no step itself, but follows the loss of its workers.</summary>
    public static void Publish() => GC.KeepAlive(Steps);

    /// <summary>Tells of an evaluation.</summary>
    public static void Record(EvaluationReport evaluation)
    {
        EvaluationLoss.Record(evaluation.Loss, RunGauges.Current.Tags);
        if (evaluation.Accuracy is { } accuracy) Accuracy.Record(accuracy, RunGauges.Current.Tags);
    }

    /// <summary>Tells of ranks that have met again.</summary>
    public static void Record(TrainingGeneration generation)
    {
        Generation.Record(generation.Generation, RunGauges.Current.Tags);
        Ranks.Record(generation.WorldSize, RunGauges.Current.Tags);
        Lost.Add(generation.Lost);
        Joined.Add(generation.Joined);
        StepsLost.Add(generation.StepsLost);
    }

    /// <summary>Tells of a checkpoint that is complete.</summary>
    public static void RecordCheckpoint() => Checkpoints.Add(1);
}
