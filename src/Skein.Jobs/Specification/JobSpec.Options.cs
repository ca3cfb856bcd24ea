namespace Skein.Jobs;

// To add an option, add a property: flags, help, --config, job.json, With and validation all find it by its attribute.
public sealed partial record JobSpec
{
    /// <summary>Data to train on (a file, a folder or a glob), or the name of a workload.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Rows, "--workload", "WORKLOAD", "Data to train on, or the name of a workload [default: digits]",
        For = StrategySet.All)]
    public string? Workload { get; init; }

    /// <summary>Number of worker processes on this machine.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Placement, "--workers", "N",
        "Number of worker processes on this machine, or auto for one per GPU or NUMA node [default: 1]", AtLeast = 1,
        For = StrategySet.Train,
        FederatedHelp = "Number of clients trained in parallel; does not affect the result [default: the number of CPUs]",
        Locality = Locality.Host)]
    public int? Workers { get; init; }

    /// <summary>
    /// Whether a job without <see cref="Workers"/> takes one for each GPU of the device <c>cuda</c>, or else one for each NUMA node, pinned
    /// to its physical cores. This is <c>--workers auto</c>. Under a launcher, the job has the launcher's workers.
    /// </summary>
    public bool AutoWorkers { get; init; }

    /// <summary>
    /// Distribution strategy: single, ddp, auto, sharded, pipeline, tensor, mesh, local-sgd, gossip, parameter-server or federated.
    /// <c>auto</c> measures the network, and may choose compression or local steps.
    /// </summary>
    [JobOption(
        HelpGroup.Common, Effect.Layout, "--strategy", "S",
        "Distribution strategy: single, ddp, auto, sharded, pipeline, tensor, mesh, local-sgd, gossip, parameter-server or federated. "
        + "A pipeline needs a trainable layer for each worker, and cannot train linear, anomaly, detection or segmentation models. "
        + "Tensor parallelism needs a transformer or an mlp with hidden layers, whose widths divide evenly among the workers. "
        + "Combine with --help to list only that strategy's options [default: single for one worker, otherwise ddp]", For = StrategySet.All,
        Locality = Locality.FirstRank)]
    public string? Strategy { get; init; }

    /// <summary>Number of epochs.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Limit, "--epochs", "E",
        "Number of passes over the training data; early stopping may end the run sooner [default: chosen for the model and the data]",
        AtLeast = 1, For = StrategySet.Train)]
    public int? Epochs { get; init; }

    /// <summary>Global batch size: samples per optimizer step across all workers.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Training, "--batch-size", "B",
        "Global batch size: samples per optimizer step across all workers. A smaller batch can lower the default learning rate. To save "
        + "memory, raise --gradient-accumulation instead [default: chosen for the model and the data]", AtLeast = 1,
        For = StrategySet.All, FederatedHelp = "Batch size of local training [default: 16; 32 for your own table or images]")]
    public int? BatchSize { get; init; }

    /// <summary>Learning rate after warm-up.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Training, "--learning-rate", "LR",
        "Peak learning rate of a network, reached after the warm-up. For trees, use --tree-option learning_rate=R "
        + "[default: chosen for the model, and printed in the run's plan. If --optimizer names another kind than the model's: 0.001 for "
        + "adam and adamw, 0.005 or three times adamw's rate for muon, and otherwise 0.01]", Above = 0, AtMost = 1e30,
        For = StrategySet.All,
        FederatedHelp = "Learning rate of local training, or of the server in the recipes whose clients send one gradient [default: set by "
        + "the model and the optimizer]")]
    public double? LearningRate { get; init; }

    /// <summary>Optimizer: sgd, momentum, adam, adamw or muon.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Training, "--optimizer", "O",
        "Optimizer: sgd, momentum, adam, adamw or muon [default: chosen for the model]",
        Choices = ["sgd", "momentum", "adam", "adamw", "muon"], For = StrategySet.All,
        FederatedHelp = "Optimizer of local training, restarted in each round: sgd, momentum, adam, adamw, or muon for an object detector "
        + "[default: sgd; adam for a table; adamw for BERT and images; muon for an object detector]")]
    public string? Optimizer { get; init; }

    /// <summary>Model to use, from those the workload offers, or the path of pretrained weights to fine-tune.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Model, "--model", "NAME|PATH",
        "Model: mlp, linear, trees or auto (a blend of them) for a table, one that the workload offers, a Hugging Face folder, its "
        + "config.json for random weights, or torchvision's ResNet weights [default: depends on the data]", For = StrategySet.All)]
    public string? Model { get; init; }

    /// <summary>Directory or bucket URL for results and logs.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Placement, "--run-dir", "DIR", "Directory for results and logs [default: runs/<workload>-<time>]",
        For = StrategySet.All, IsPath = true, IsRecorded = false)]
    public string? RunDirectory { get; init; }

    /// <summary>Save a checkpoint every K steps.</summary>
    [JobOption(HelpGroup.Common, Effect.Observation, "--checkpoint-every", "K", "Save a checkpoint every K steps", AtLeast = 1)]
    public long? CheckpointEvery { get; init; }

    /// <summary>Resume from the latest checkpoint, if there is one.</summary>
    [JobOption(
        HelpGroup.Common, Effect.Placement, "--resume", "Resume from the latest checkpoint, if there is one", IsRecorded = false,
        Locality = Locality.FirstRank)]
    public bool Resume { get; init; }

    /// <summary>Stop after K optimizer steps.</summary>
    [JobOption(HelpGroup.Training, Effect.Limit, "--max-steps", "K", "Stop after K optimizer steps", AtLeast = 1)]
    public long? MaxSteps { get; init; }

    /// <summary>Number of micro-batches that each worker accumulates per optimizer step.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Placement, "--gradient-accumulation", "G",
        "Number of micro-batches into which each worker splits its share of a batch. More of them need less memory, and the batch size "
        + "stays the same [default: as few as fit into memory; 1 with batch norm]", AtLeast = 1, Locality = Locality.Host)]
    public int? GradientAccumulation { get; init; }

    /// <summary>Weight decay, 0 or more: decoupled for adamw and muon, and an L2 penalty for the others, as in PyTorch.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Training, "--weight-decay", "W",
        "Weight decay: decoupled for adamw and muon, otherwise an L2 penalty [default: chosen for the model, or 0.01 if decoupled]",
        AtLeast = 0, For = StrategySet.All)]
    public double? WeightDecay { get; init; }

    /// <summary>The norm, above 0, to which each step's gradient is clipped, as by PyTorch's <c>clip_grad_norm_</c>.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Training, "--max-gradient-norm", "N",
        "Clip each step's gradient to this norm [default: chosen for the model, or no clipping]", Above = 0, For = StrategySet.All)]
    public double? MaxGradientNorm { get; init; }

    /// <summary>Compute precision: fp32, bf16-mixed, fp16-mixed, or bf16 with fp32 master weights.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Training, "--precision", "P",
        "Compute precision: fp32; bf16-mixed or fp16-mixed, by autocast on fp32 weights; or bf16, with bf16 weights and fp32 master "
        + "weights [default: fp32, or bf16-mixed for language and image models on GPUs that have it]",
        Choices = ["fp32", "bf16", "bf16-mixed", "fp16-mixed"], Neutral = "fp32")]
    public string? Precision { get; init; }

    /// <summary>Allows TensorFloat-32 in a GPU's float32 products and convolutions. It covers each worker's whole process.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Placement, "--tf32",
        "Allow TensorFloat-32 in a GPU's float32 matrix products and convolutions, which then use tensor cores", Locality = Locality.Host)]
    public bool Tf32 { get; init; }

    /// <summary>
    /// Uses only deterministic kernels, which equal bits on GPUs need. An operator that has none fails the job. The switch covers each
    /// worker's whole process.
    /// </summary>
    [JobOption(
        HelpGroup.Training, Effect.Placement, "--deterministic", "Use only deterministic kernels, so that a GPU run repeats bit for bit",
        Locality = Locality.Host)]
    public bool Deterministic { get; init; }

    /// <summary>Trains Skein's layers with LibTorch's ordinary operators, which are slower but have second derivatives.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Layout, "--unfused", "Train without Skein's fused kernels, as a loss with second derivatives needs")]
    public bool Unfused { get; init; }

    /// <summary>Device to train on: cpu or cuda.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Placement, "--device", "D", "Device to train on: cpu or cuda [default: cpu]", Choices = ["cpu", "cuda"],
        Locality = Locality.Host)]
    public string? Device { get; init; }

    /// <summary>Random seed, 0 or greater.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Rows | Effect.Training, "--seed", "N", "Random seed, 0 or greater [default: 0]", AtLeast = 0,
        For = StrategySet.All)]
    public long? Seed { get; init; }

    /// <summary>Evaluate test loss and accuracy every K steps.</summary>
    [JobOption(HelpGroup.Training, Effect.Training, "--evaluate-every", "K", "Score the held-out data every K steps", AtLeast = 1)]
    public int? EvaluateEvery { get; init; }

    /// <summary>Keep training when the loss is NaN or infinite, and let parameter servers apply such gradients.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Observation, "--allow-non-finite",
        "Keep training when the loss is NaN or infinite, and let parameter servers apply such gradients", Locality = Locality.FirstRank)]
    public bool AllowNonFinite { get; init; }

    /// <summary>
    /// The steps whose batches are left out: inclusive ranges <c>FIRST:LAST</c> between commas, counted from 1. They are added to those of
    /// a resumed run, and <c>none</c> drops the ones that it has not reached.
    /// </summary>
    [JobOption(
        HelpGroup.Training, Effect.Training, "--skip-steps", "FIRST:LAST",
        "Leave out the batches of these steps, for example after a loss spike; repeatable. A resumed run keeps skipping them, unless you "
        + "pass --skip-steps none",
        JoinsValues = true, IsKeptByRun = true)]
    public string? SkipSteps { get; init; }

    /// <summary>The learning rate after the warm-up: <c>constant</c>, <c>linear</c> or <c>cosine</c>.</summary>
    [JobOption(
        HelpGroup.Schedule, Effect.Training, "--lr-schedule", "NAME",
        "Course of the learning rate after the warm-up: constant, or a linear or cosine decay to 0, as in Hugging Face transformers "
        + "[default: chosen for the model]",
        Choices = ["constant", "linear", "cosine"], Noun = "learning-rate schedule")]
    public string? LrSchedule { get; init; }

    /// <summary>The number of steps of linear warm-up, 0 or more.</summary>
    [JobOption(
        HelpGroup.Schedule, Effect.Training, "--warmup-steps", "N",
        "Number of steps over which the learning rate rises linearly [default: chosen for the model]", AtLeast = 0)]
    public int? WarmupSteps { get; init; }

    /// <summary>The step at which a decaying learning rate reaches 0. Training ends there at the latest.</summary>
    [JobOption(
        HelpGroup.Schedule, Effect.Training, "--decay-steps", "N",
        "Step at which the learning rate reaches 0 and training ends; needs --lr-schedule linear or cosine [default: the end of the last "
        + "epoch, whatever --max-steps is]")]
    public long? DecaySteps { get; init; }

    /// <summary>The texts or the table to train a language model on: a file, folder, pattern or URL.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows, "--text", "DATA",
        "Text files, or a table with a column named text, for the workload language-model [default: the King James Bible]", IsPath = true)]
    public string? Text { get; init; }

    /// <summary>The number of a new language model's parameters, such as <c>20M</c>. It is met within 25%.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows | Effect.Model, "--model-size", "N",
        "Number of parameters of a new language model, such as 20M [default: chosen for the size of the corpus]")]
    public string? ModelSize { get; init; }

    /// <summary>The number of tokens to pretrain on, such as <c>400M</c>. It replaces <see cref="Epochs"/>.</summary>
    [JobOption(HelpGroup.Language, Effect.Limit, "--tokens", "N", "Tokens to pretrain on, such as 400M [default: one to four epochs]")]
    public string? Tokens { get; init; }

    /// <summary>The size of the tokenizer that is trained for a new language model, from 259 to 1,048,576.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows | Effect.Model, "--vocabulary", "N",
        "Number of tokens in the tokenizer that is trained on the corpus [default: chosen for the model]", AtLeast = 259, AtMost = 1 << 20)]
    public int? Vocabulary { get; init; }

    /// <summary>Tokenizer: the path of a <c>tokenizer.json</c>, bytes or gpt2.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows | Effect.Model, "--tokenizer", "T",
        "Tokenizer: a tokenizer.json, bytes or gpt2 [default: a pretrained model's own, or else one that is trained on the corpus]")]
    public string? Tokenizer { get; init; }

    /// <summary>Context length in tokens.</summary>
    [JobOption(HelpGroup.Language, Effect.Rows | Effect.Model, "--context", "N", "Context length in tokens [default: set by the model]")]
    public int? Context { get; init; }

    /// <summary>Jinja file that replaces a pretrained model's chat template, and is saved with the result.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows, "--chat-template", "FILE", "Jinja file that replaces a pretrained model's chat template",
        IsPath = true)]
    public string? ChatTemplate { get; init; }

    /// <summary>Fill each row of a pretrained language model's batch with several whole examples.</summary>
    [JobOption(
        HelpGroup.Language, Effect.Rows | Effect.Training, "--packing",
        "Fill each row of a batch with several whole examples, which do not see each other")]
    public bool Packing { get; init; }

    /// <summary>Checkpoint location: a directory or URL (s3://, az://).</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Placement, "--checkpoint-dir", "DIR",
        "Checkpoint location: a directory or URL (s3://, az://) [default: checkpoints/ in the run directory]", IsPath = true,
        IsRecorded = false)]
    public string? CheckpointDirectory { get; init; }

    /// <summary>
    /// The time between checkpoints, such as <c>10m</c>, or <c>off</c>. Without <see cref="CheckpointEvery"/>, a job saves every ten
    /// minutes, and its older checkpoints thin out with age.
    /// </summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Observation, "--checkpoint-interval", "DURATION",
        "Time between checkpoints, such as 10m, or off [default: 10m, unless --checkpoint-every is given]", Locality = Locality.FirstRank)]
    public string? CheckpointInterval { get; init; }

    /// <summary>Resume from this checkpoint: a step-N directory, or a run or checkpoint directory for its latest.</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Placement, "--resume-from", "CHECKPOINT",
        "Resume from this checkpoint: a step-N directory, or a run or checkpoint directory for its latest; may be on s3:// or az://",
        IsPath = true)]
    public string? ResumeFrom { get; init; }

    /// <summary>Keep only the latest N checkpoints.</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Observation, "--keep", "N",
        "Keep only the latest N checkpoints [default: all; with the default interval, older ones thin out with age]", AtLeast = 1,
        Locality = Locality.FirstRank)]
    public int? Keep { get; init; }

    /// <summary>With --keep, also keep the first checkpoint at or after each multiple of K steps.</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Observation, "--keep-every", "K",
        "With --keep, also keep the first checkpoint at or after each multiple of K steps", AtLeast = 1,
        Needs = "--keep N, the number of latest checkpoints to keep", Locality = Locality.FirstRank)]
    public long? KeepEvery { get; init; }

    /// <summary>Block training while a checkpoint is written, instead of writing it in the background.</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Observation, "--checkpoint-sync",
        "Block training while a checkpoint is written, instead of writing it in the background", Locality = Locality.Host)]
    public bool CheckpointSync { get; init; }

    /// <summary>Time allowed for saving a checkpoint after SIGTERM (preemption).</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Observation, "--grace", "SECONDS",
        "Time allowed for saving a checkpoint after SIGTERM (preemption) [default: 30]", Above = 0, AtMost = 86_400,
        Locality = Locality.Host)]
    public double? Grace { get; init; }

    /// <summary>Endpoint of an S3-compatible service: http://HOST:PORT or https://HOST:PORT.</summary>
    [JobOption(
        HelpGroup.Checkpoints, Effect.Placement, "--s3-endpoint", "URL",
        "Endpoint of an S3-compatible service: http://HOST:PORT or https://HOST:PORT [default: AWS_ENDPOINT_URL, or else Amazon S3]",
        Locality = Locality.Host)]
    public string? S3Endpoint { get; init; }

    /// <summary>Print a breakdown of each worker's step time after training.</summary>
    [JobOption(HelpGroup.Monitoring, Effect.Observation, "--where", "Print a breakdown of each worker's step time after training")]
    public bool Where { get; init; }

    /// <summary>The steps to trace, as <c>steps=A..B</c>; an empty string traces all.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--trace", "steps=A..B",
        "Record a timeline of every rank in trace.json in the run directory, optionally for a range of steps [default: all steps]",
        ValueIsOptional = true, Locality = Locality.Host)]
    public string? Trace { get; init; }

    /// <summary>Trace a NaN or infinite loss or gradient to the layer, rank, step and samples where it first appeared.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--detect-anomaly",
        "Trace a NaN or infinite loss or gradient to the layer, rank, step and samples where it first appeared; not with fp16-mixed",
        Locality = Locality.Host)]
    public bool DetectAnomaly { get; init; }

    /// <summary>Check every K steps that all replicas are identical.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--verify-replicas", "K",
        "Check every K steps that all replicas are identical; on a mismatch, fail and name the rank", AtLeast = 1)]
    public long? VerifyReplicas { get; init; }

    /// <summary>Treat the job as hung when no rank makes progress for this long, and print where each rank is stuck.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--hang-after", "SECONDS",
        "Treat the job as hung when no rank makes progress for this long, and print where each rank is stuck [default: never]", AtLeast = 1,
        AtMost = 1e6, Locality = Locality.Host)]
    public double? HangAfter { get; init; }

    /// <summary>Action after a hang is reported: end (stop the job) or go-on (keep waiting).</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--on-hang", "WHAT",
        "Action after a hang is reported: end (stop the job) or go-on (keep waiting) [default: end]", Choices = ["end", "go-on"],
        Noun = "--on-hang", Needs = "--hang-after SECONDS", Locality = Locality.Host)]
    public string? OnHang { get; init; }

    /// <summary>Serve Prometheus metrics at http://localhost:P/metrics.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--metrics-port", "P",
        "Serve Prometheus metrics at http://localhost:P/metrics; local rank N uses port P+N", AtLeast = 1, AtMost = 65_535,
        For = StrategySet.All, IsRecorded = false, Locality = Locality.Host)]
    public int? MetricsPort { get; init; }

    /// <summary>IP address of the Prometheus endpoint. Any but loopback needs a bearer token in <c>SKEIN_METRICS_TOKEN</c>.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--metrics-listen", "ADDRESS",
        "IP address for --metrics-port, such as 0.0.0.0; any but loopback needs a bearer token in SKEIN_METRICS_TOKEN [default: 127.0.0.1]",
        For = StrategySet.All, IsRecorded = false, Locality = Locality.Host)]
    public string? MetricsListen { get; init; }

    /// <summary>Send metrics and traces to this OpenTelemetry collector, for example http://localhost:4317.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--otlp", "URL",
        "Send metrics and traces to this OpenTelemetry collector, for example http://localhost:4317", For = StrategySet.All,
        IsRecorded = false, Locality = Locality.Host)]
    public string? Otlp { get; init; }

    /// <summary>Step time predicted by skein plan.</summary>
    [JobOption(
        HelpGroup.Monitoring, Effect.Observation, "--planned-step", "SECONDS",
        "Step time predicted by skein plan; the metrics then report the ratio of measured to predicted time", AtLeast = 1e-6, AtMost = 1e9,
        Locality = Locality.Host)]
    public double? PlannedStep { get; init; }

    /// <summary>Make one rank compute FACTOR times slower.</summary>
    [JobOption(
        HelpGroup.Faults, Effect.Observation, "--straggler", "RANK:FACTOR", "Make one rank compute FACTOR times slower",
        Locality = Locality.Host)]
    public string? Straggler { get; init; }

    /// <summary>Faults to inject, for example <c>kill:every=30s</c>.</summary>
    [JobOption(
        HelpGroup.Faults, Effect.Placement, "--chaos", "FAULTS", "Faults to inject, for example \"kill:every=30s; slow:rank=1,factor=3\"",
        Locality = Locality.Host)]
    public string? Chaos { get; init; }

    /// <summary>Random seed for the times and ranks of injected faults.</summary>
    [JobOption(
        HelpGroup.Faults, Effect.Placement, "--chaos-seed", "N",
        "Random seed for the times and ranks of injected faults [default: the value of --seed]",
        Needs = "--chaos, which specifies the faults to inject", Locality = Locality.Host)]
    public long? ChaosSeed { get; init; }
}
