namespace Skein.Jobs;

// To add an option, add a property here: the command line, --config, job.json and With all find it by its attribute.
public sealed partial record JobSpec
{
    /// <summary>Data to train on (a file, a folder or a glob), or the name of a workload.</summary>
    [JobOption("--workload", "WORKLOAD", "Data to train on, or the name of a workload [default: digits]")]
    public string? Workload { get; init; }

    /// <summary>Model to use, from those the workload offers, or the path of pretrained weights to fine-tune.</summary>
    [JobOption(
        "--model", "NAME|PATH",
        "Model: mlp or linear for a table, one that the workload offers, a Hugging Face folder, or torchvision's ResNet weights "
        + "[default: the first]")]
    public string? Model { get; init; }

    /// <summary>
    /// Distribution strategy: single, ddp, sharded, pipeline, tensor, mesh, local-sgd, gossip, parameter-server or federated.
    /// </summary>
    [JobOption(
        "--strategy", "S",
        "Distribution strategy: single, ddp, sharded, pipeline, tensor, mesh, local-sgd, gossip, parameter-server or federated. "
        + "Combine with --help to list only that strategy's options [default: single for one worker, otherwise ddp]")]
    public string? Strategy { get; init; }

    /// <summary>Number of worker processes on this machine.</summary>
    [JobOption("--workers", "N", "Number of worker processes on this machine [default: 1]")]
    public int? Workers { get; init; }

    /// <summary>Number of epochs.</summary>
    [JobOption("--epochs", "E", "Number of epochs [default: set by the workload]")]
    public int? Epochs { get; init; }

    /// <summary>Stop after K optimizer steps.</summary>
    [JobOption("--max-steps", "K", "Stop after K optimizer steps")]
    public long? MaxSteps { get; init; }

    /// <summary>Global batch size: samples per optimizer step across all workers.</summary>
    [JobOption("--batch-size", "B", "Global batch size: samples per optimizer step across all workers [default: set by the workload]")]
    public int? BatchSize { get; init; }

    /// <summary>Optimizer: sgd, momentum, adam or adamw.</summary>
    [JobOption("--optimizer", "O", "Optimizer: sgd, momentum, adam or adamw [default: set by the workload]")]
    public string? Optimizer { get; init; }

    /// <summary>Learning rate after warm-up.</summary>
    [JobOption(
        "--learning-rate", "LR",
        "Learning rate after warm-up [default: set by the workload; with another kind of optimizer, 0.001 for adam and adamw and 0.01 "
        + "otherwise]")]
    public double? LearningRate { get; init; }

    /// <summary>The learning rate after the warm-up: <c>constant</c>, <c>linear</c> or <c>cosine</c>.</summary>
    [JobOption(
        "--lr-schedule", "NAME",
        "Learning rate after warm-up: constant, or linear or cosine decay to 0, as in transformers [default: set by the workload]")]
    public string? LrSchedule { get; init; }

    /// <summary>The number of steps of linear warm-up, 0 or more.</summary>
    [JobOption("--warmup-steps", "N", "Number of steps over which the learning rate rises linearly [default: set by the workload]")]
    public int? WarmupSteps { get; init; }

    /// <summary>The step at which a decaying learning rate reaches 0.</summary>
    [JobOption("--decay-steps", "N", "Step at which --lr-schedule reaches 0 [default: the end of the last epoch, whatever --max-steps is]")]
    public long? DecaySteps { get; init; }

    /// <summary>Number of micro-batches that each worker accumulates per optimizer step.</summary>
    [JobOption("--gradient-accumulation", "G", "Number of micro-batches that each worker accumulates per optimizer step [default: 1]")]
    public int? GradientAccumulation { get; init; }

    /// <summary>Device to train on: cpu or cuda.</summary>
    [JobOption("--device", "D", "Device to train on: cpu or cuda [default: cpu]")]
    public string? Device { get; init; }

    /// <summary>Random seed, 0 or greater.</summary>
    [JobOption("--seed", "N", "Random seed, 0 or greater [default: 0]")]
    public long? Seed { get; init; }

    /// <summary>Directory or <c>s3://</c> prefix for results and logs.</summary>
    [JobOption("--run-dir", "DIR", "Directory for results and logs [default: runs/<workload>-<time>]", IsPath = true, IsRecorded = false)]
    public string? RunDirectory { get; init; }

    /// <summary>Keep training when the loss is NaN or infinite, and let parameter servers apply such gradients.</summary>
    [JobOption("--allow-non-finite", "Keep training when the loss is NaN or infinite, and let parameter servers apply such gradients")]
    public bool AllowNonFinite { get; init; }

    /// <summary>Make one rank compute FACTOR times slower.</summary>
    [JobOption("--straggler", "RANK:FACTOR", "Make one rank compute FACTOR times slower")]
    public string? Straggler { get; init; }

    /// <summary>Step time predicted by skein plan.</summary>
    [JobOption(
        "--planned-step", "SECONDS", "Step time predicted by skein plan; the metrics then report the ratio of measured to predicted time")]
    public double? PlannedStep { get; init; }

    /// <summary>Check every K steps that all replicas are identical.</summary>
    [JobOption("--verify-replicas", "K", "Check every K steps that all replicas are identical; on a mismatch, fail and name the rank")]
    public long? VerifyReplicas { get; init; }

    /// <summary>Evaluate test loss and accuracy every K steps.</summary>
    [JobOption("--evaluate-every", "K", "Evaluate test loss and accuracy every K steps")]
    public int? EvaluateEvery { get; init; }

    /// <summary>Trace a NaN or infinite loss or gradient to the layer, rank, step and samples where it first appeared.</summary>
    [JobOption("--detect-anomaly", "Trace a NaN or infinite loss or gradient to the layer, rank, step and samples where it first appeared")]
    public bool DetectAnomaly { get; init; }

    /// <summary>Print a breakdown of each worker's step time after training.</summary>
    [JobOption("--where", "Print a breakdown of each worker's step time after training")]
    public bool Where { get; init; }

    /// <summary>UTF-8 text file to train a language model on.</summary>
    [JobOption("--text", "FILE", "UTF-8 text file to train a language model on [default: the King James Bible]", IsPath = true)]
    public string? Text { get; init; }

    /// <summary>Tokenizer: bytes or gpt2.</summary>
    [JobOption("--tokenizer", "T", "Tokenizer: bytes or gpt2 [default: set by the model]")]
    public string? Tokenizer { get; init; }

    /// <summary>Context length in tokens.</summary>
    [JobOption("--context", "N", "Context length in tokens [default: set by the model]")]
    public int? Context { get; init; }

    /// <summary>Checkpoint location: a directory or s3://BUCKET/PREFIX.</summary>
    [JobOption(
        "--checkpoint-dir", "DIR",
        "Checkpoint location: a directory or s3://BUCKET/PREFIX [default: checkpoints/ in the run directory]",
        IsPath = true, IsRecorded = false)]
    public string? CheckpointDirectory { get; init; }

    /// <summary>Save a checkpoint every K steps.</summary>
    [JobOption("--checkpoint-every", "K", "Save a checkpoint every K steps")]
    public long? CheckpointEvery { get; init; }

    /// <summary>Resume from the latest checkpoint, if there is one.</summary>
    [JobOption("--resume", "Resume from the latest checkpoint, if there is one", IsRecorded = false)]
    public bool Resume { get; init; }

    /// <summary>Resume from this checkpoint: a step-N directory, or a run or checkpoint directory for its latest.</summary>
    [JobOption(
        "--resume-from", "CHECKPOINT",
        "Resume from this checkpoint: a step-N directory, or a run or checkpoint directory for its latest; may be on s3://",
        IsPath = true)]
    public string? ResumeFrom { get; init; }

    /// <summary>Block training while a checkpoint is written, instead of writing it in the background.</summary>
    [JobOption("--checkpoint-sync", "Block training while a checkpoint is written, instead of writing it in the background")]
    public bool CheckpointSync { get; init; }

    /// <summary>Keep only the latest N checkpoints.</summary>
    [JobOption("--keep", "N", "Keep only the latest N checkpoints [default: all]")]
    public int? Keep { get; init; }

    /// <summary>With --keep, also keep checkpoints whose step is a multiple of K.</summary>
    [JobOption("--keep-every", "K", "With --keep, also keep checkpoints whose step is a multiple of K")]
    public long? KeepEvery { get; init; }

    /// <summary>Time allowed for saving a checkpoint after SIGTERM (preemption).</summary>
    [JobOption("--grace", "SECONDS", "Time allowed for saving a checkpoint after SIGTERM (preemption) [default: 30]")]
    public double? Grace { get; init; }

    /// <summary>Endpoint of an S3-compatible service: http://HOST:PORT or https://HOST:PORT.</summary>
    [JobOption("--s3-endpoint", "URL", "Endpoint of an S3-compatible service: http://HOST:PORT or https://HOST:PORT [default: Amazon S3]")]
    public string? S3Endpoint { get; init; }

    /// <summary>Keep training while at least MIN ranks are alive, and admit new ranks up to MAX.</summary>
    [JobOption("--elastic", "MIN:MAX", "Keep training while at least MIN ranks are alive, and admit new ranks up to MAX")]
    public string? Elastic { get; init; }

    /// <summary>
    /// Scale the batch with the number of workers (--batch-size is for MAX workers) and the learning rate by this rule: linear, sqrt or
    /// constant.
    /// </summary>
    [JobOption(
        "--elastic-batch", "RULE",
        "Scale the batch with the number of workers (--batch-size is for MAX workers) and the learning rate by this rule: linear, "
        + "sqrt or constant [default: fixed global batch size]")]
    public string? ElasticBatch { get; init; }

    /// <summary>Survive R simultaneous failures of ranks that hold model shards, using in-memory copies or parity on other ranks.</summary>
    [JobOption(
        "--redundancy", "R[:parity]",
        "Survive R simultaneous failures of ranks that hold model shards, using in-memory copies or parity on other ranks [default: 1 "
        + "with --elastic]")]
    public string? Redundancy { get; init; }

    /// <summary>Refresh the redundant copies every K steps.</summary>
    [JobOption(
        "--redundancy-every", "K",
        "Refresh the redundant copies every K steps; a failure loses at most K steps [default: an interval that costs 2% of training "
        + "time]")]
    public int? RedundancyEvery { get; init; }

    /// <summary>Faults to inject, for example <c>kill:every=30s</c>.</summary>
    [JobOption("--chaos", "FAULTS", "Faults to inject, for example \"kill:every=30s; slow:rank=1,factor=3\"")]
    public string? Chaos { get; init; }

    /// <summary>Random seed for the times and ranks of injected faults.</summary>
    [JobOption("--chaos-seed", "N", "Random seed for the times and ranks of injected faults [default: the value of --seed]")]
    public long? ChaosSeed { get; init; }

    /// <summary>Treat the job as hung when no rank makes progress for this long, and print where each rank is stuck.</summary>
    [JobOption(
        "--hang-after", "SECONDS",
        "Treat the job as hung when no rank makes progress for this long, and print where each rank is stuck [default: never]")]
    public double? HangAfter { get; init; }

    /// <summary>Action after a hang is reported: end (stop the job) or go-on (keep waiting).</summary>
    [JobOption("--on-hang", "WHAT", "Action after a hang is reported: end (stop the job) or go-on (keep waiting) [default: end]")]
    public string? OnHang { get; init; }

    /// <summary>Serve Prometheus metrics at http://localhost:P/metrics.</summary>
    [JobOption(
        "--metrics-port", "P", "Serve Prometheus metrics at http://localhost:P/metrics; local rank N uses port P+N", IsRecorded = false)]
    public int? MetricsPort { get; init; }

    /// <summary>Send metrics and traces to this OpenTelemetry collector, for example http://localhost:4317.</summary>
    [JobOption(
        "--otlp", "URL", "Send metrics and traces to this OpenTelemetry collector, for example http://localhost:4317", IsRecorded = false)]
    public string? Otlp { get; init; }

    /// <summary>The steps to trace, as <c>steps=A..B</c>; an empty string traces all.</summary>
    [JobOption(
        "--trace", "steps=A..B",
        "Record a timeline of every rank in trace.json in the run directory, optionally for a range of steps [default: all steps]",
        ValueIsOptional = true)]
    public string? Trace { get; init; }
}
