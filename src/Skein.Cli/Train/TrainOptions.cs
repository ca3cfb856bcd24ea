using Skein.Cli.Train.Strategies;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Collectives.Recording;
using Skein.Hosting;
using Skein.Training.Compression;
using Skein.Training.Elastic;
using Skein.Workloads;

namespace Skein.Cli.Train;

/// <summary>
/// The options of <c>skein train</c>: checked, with the workload's defaults filled in. <see cref="TrainSyntax"/> reads them.
/// </summary>
internal sealed record TrainOptions
{
    public required Workload Workload { get; init; }

    /// <summary>The name of one of the workload's models.</summary>
    public required string Model { get; init; }

    /// <summary>The settings that train the model well.</summary>
    public required Hyperparameters Defaults { get; init; }

    /// <summary>The way in which workers share the work, with all that is particular to it.</summary>
    public TrainStrategy Strategy { get; init; } = new SingleTraining();

    /// <summary>The number of workers in the job, 1 or more.</summary>
    public required int WorldSize { get; init; }

    /// <summary>The numbers of workers that the job may have, where they come and go. Null: always <see cref="WorldSize"/>.</summary>
    public required ElasticSize? Elastic { get; init; }

    /// <summary>The copies that workers keep of each other's state. Null: what suits the strategy, if workers come and go.</summary>
    public required Redundancy? Redundancy { get; init; }

    /// <summary>Returns the same training for another number of workers.</summary>
    public required Func<int, TrainOptions> For { get; init; }

    /// <summary>The number of passes over the training data, 1 or more.</summary>
    public required int Epochs { get; init; }

    /// <summary>The most optimizer steps, 1 or more. Null: as many as the epochs have.</summary>
    public required long? MaxSteps { get; init; }

    /// <summary>The number of samples per optimizer step over all workers; those that share it divide it.</summary>
    public required int BatchSize { get; init; }

    /// <summary>The optimizer, one of <see cref="OptimizerChoice.Names"/>.</summary>
    public required string Optimizer { get; init; }

    /// <summary>The learning rate after the workload's warm-up, above 0.</summary>
    public required double LearningRate { get; init; }

    /// <summary>The precision: <c>fp32</c> or <c>bf16</c>.</summary>
    public required string Precision { get; init; }

    /// <summary>The number of micro-batches per worker and step, 1 or more.</summary>
    public required int GradientAccumulation { get; init; }

    /// <summary>The device: <c>cpu</c> or <c>cuda</c>.</summary>
    public required string Device { get; init; }

    /// <summary>Null: as the environment says, else automatic.</summary>
    public required TransportKind? Transport { get; init; }

    /// <summary>Null: as the environment says, else automatic.</summary>
    public required AllReduceAlgorithm? Algorithm { get; init; }

    /// <summary>The largest size of a gradient bucket in bytes.</summary>
    public required int BucketBytes { get; init; }

    /// <summary>The compression of gradients. Null: none.</summary>
    public required CompressionOptions? Compression { get; init; }

    /// <summary>The settings for saving the training, and for going on from what was saved.</summary>
    public required CheckpointSettings Checkpoints { get; init; }

    /// <summary>The seed of the initial parameters and of the order of the samples, 0 or more.</summary>
    public required long Seed { get; init; }

    /// <summary>The rank that is slowed down, and the factor by which its computation takes longer. Null: none.</summary>
    public required (int Rank, double Factor)? Straggler { get; init; }

    /// <summary>The faults that are to happen. Null: nothing.</summary>
    public required FaultPlan? Faults { get; init; }

    /// <summary>The steps of which ranks leave a trace. Null: none.</summary>
    public required TraceSteps? Trace { get; init; }

    /// <summary>The reaction when no worker makes progress any more. Null: nothing.</summary>
    public required HangOptions? Hangs { get; init; }

    /// <summary>The number of steps between two comparisons of what workers hold in common, 1 or more. Null: none.</summary>
    public required long? VerifyReplicas { get; init; }

    /// <summary>True when a run goes on with a loss that is no number.</summary>
    public required bool AllowNonFinite { get; init; }

    /// <summary>True when a value that is no number is to be traced to where it came from.</summary>
    public required bool DetectAnomaly { get; init; }

    /// <summary>The steps between evaluations on the test data. Null: there is one, in the end.</summary>
    public required int? EvaluateEvery { get; init; }

    /// <summary>True when rank 0 shows in the end where the workers' time has gone.</summary>
    public required bool ShowsAccount { get; init; }

    /// <summary>The time that a plan expects of a step. Null: there is none.</summary>
    public required TimeSpan? PlannedStep { get; init; }

    /// <summary>The receivers of its measurements while it runs.</summary>
    public required TelemetrySettings Telemetry { get; init; }

    /// <summary>The folder of the run's files. Null: <c>SKEIN_RUN_DIR</c>, else <c>runs/WORKLOAD-TIME</c>.</summary>
    public required string? RunDirectory { get; init; }

    /// <summary>True when rank 0 prints the summary as one JSON object on the last line of stdout.</summary>
    public required bool Json { get; init; }

    /// <summary>True when errors come with their stack trace and progress with every step.</summary>
    public required bool Verbose { get; init; }

    /// <summary>Returns the number of samples of a step for each of those that share it.</summary>
    /// <exception cref="UsageException">They cannot share it equally; shows the arithmetic.</exception>
    public int ShareOf(int sharing)
    {
        (int share, int rest) = Math.DivRem(BatchSize, sharing);
        // Workers that come and go share it as evenly as it can be.
        if (rest == 0 || (Elastic is not null && share > 0)) return share;
        string workers = sharing == WorldSize ? $"{sharing} workers" : $"{sharing} data-parallel workers";
        string nearest = share == 0 ? $"{sharing}" : $"{share * sharing} or {(share + 1) * sharing}";
        throw new UsageException(
            $"the batch size {BatchSize} is not divisible by {workers} ({BatchSize} = {sharing} * {share} + {rest}): use --batch-size "
            + $"{nearest}, or a different number of workers");
    }

    /// <summary>Checks the options for workers that never meet while they train.</summary>
    /// <param name="reason">The option that makes them so.</param>
    /// <exception cref="UsageException">They are to measure the model together.</exception>
    public void RefuseEvaluations(string reason)
    {
        if (EvaluateEvery is not { } every) return;
        throw new UsageException(
            $"--evaluate-every is {every}, but with {reason} the workers do not synchronize until the end: remove the option");
    }

    /// <summary>Returns these options once it is known that the strategy's workers can share a step.</summary>
    /// <exception cref="UsageException">They cannot; shows the arithmetic.</exception>
    public TrainOptions Checked()
    {
        int sharing = Strategy.DataWorkers(WorldSize);
        int share = ShareOf(sharing);
        return GradientAccumulation <= share
            ? this
            : throw new UsageException(
                $"--gradient-accumulation is {GradientAccumulation}, but each worker has only {share} samples per step ({BatchSize} / "
                + $"{sharing})");
    }
}
