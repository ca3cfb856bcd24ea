namespace Skein.Jobs;

// Options that only some strategies accept. A strategy lists its options in its StrategyKind.
public sealed partial record JobSpec
{
    /// <summary>Compute precision: fp32, bf16-mixed, fp16-mixed, or bf16 with fp32 master weights.</summary>
    [JobOption(
        "--precision", "P",
        "Compute precision: fp32; bf16-mixed or fp16-mixed, by autocast on fp32 weights; or bf16, with bf16 weights and fp32 master "
        + "weights [default: fp32]")]
    public string? Precision { get; init; }

    /// <summary>Transport between ranks: auto, tcp, shm (shared memory) or mpi.</summary>
    [JobOption("--transport", "T", "Transport between ranks: auto, tcp, shm (shared memory) or mpi [default: auto]")]
    public string? Transport { get; init; }

    /// <summary>All-reduce algorithm: auto, ring, halving-doubling, tree or hierarchical.</summary>
    [JobOption("--algorithm", "A", "All-reduce algorithm: auto, ring, halving-doubling, tree or hierarchical [default: auto]")]
    public string? Algorithm { get; init; }

    /// <summary>Maximum gradient bucket size in MiB.</summary>
    [JobOption("--bucket-mib", "M", "Maximum gradient bucket size in MiB [default: 25]")]
    public double? BucketMib { get; init; }

    /// <summary>
    /// Gradient compression: none, fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO, powersgd:RANK, signsgd, signsgd:majority or
    /// auto.
    /// </summary>
    [JobOption(
        "--compression", "C",
        "Gradient compression: none, fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO, powersgd:RANK, signsgd, signsgd:majority "
        + "or auto. Append per-parameter overrides as in topk:0.01;bias,norm=none [default: none]")]
    public string? Compression { get; init; }

    /// <summary>Number of warm-up steps over which top-k reduces the fraction it sends from 25% to RATIO.</summary>
    [JobOption(
        "--compression-warmup", "K",
        "Number of warm-up steps over which top-k reduces the fraction it sends from 25% to RATIO [default: 0]")]
    public int? CompressionWarmup { get; init; }

    /// <summary>Clip each bucket's gradient norm to this value before compression.</summary>
    [JobOption("--compression-clip", "NORM", "Clip each bucket's gradient norm to this value before compression [default: no clipping]")]
    public double? CompressionClip { get; init; }

    /// <summary>Finish each step without the gradients of the B slowest workers.</summary>
    [JobOption("--backup-workers", "B", "Finish each step without the gradients of the B slowest workers [default: 0]")]
    public int? BackupWorkers { get; init; }

    /// <summary>ZeRO stage: 1 shards optimizer state, 2 also gradients, 3 also parameters (FSDP).</summary>
    [JobOption(
        "--zero", "STAGE",
        "ZeRO stage: 1 shards optimizer state, 2 also gradients, 3 also parameters (FSDP) [default: 3 with --strategy sharded, no "
        + "sharding with --strategy mesh]")]
    public int? Zero { get; init; }

    /// <summary>Device mesh: the number of data-, pipeline- and tensor-parallel workers, for example dp=2,pp=2,tp=1.</summary>
    [JobOption("--mesh", "M", "Device mesh: the number of data-, pipeline- and tensor-parallel workers, for example dp=2,pp=2,tp=1")]
    public string? Mesh { get; init; }

    /// <summary>Pipeline schedule: gpipe, 1f1b, interleaved:V or zero-bubble.</summary>
    [JobOption("--schedule", "S", "Pipeline schedule: gpipe, 1f1b, interleaved:V or zero-bubble [default: 1f1b]")]
    public string? Schedule { get; init; }

    /// <summary>Number of micro-batches per pipeline step.</summary>
    [JobOption("--micro-batches", "M", "Number of micro-batches per pipeline step [default: 4 per stage, limited by the batch size]")]
    public int? MicroBatches { get; init; }

    /// <summary>
    /// How layers are assigned to pipeline stages: by estimated cost (deterministic), by profiled cost, or as explicit layer counts such
    /// as 3,4.
    /// </summary>
    [JobOption(
        "--split", "S",
        "How layers are assigned to pipeline stages: by estimated cost (deterministic), by profiled cost, or as explicit layer counts "
        + "such as 3,4 [default: estimated]")]
    public string? Split { get; init; }

    /// <summary>With tensor parallelism, also split normalization and dropout along the sequence dimension.</summary>
    [JobOption("--sequence-parallel", "With tensor parallelism, also split normalization and dropout along the sequence dimension")]
    public bool SequenceParallel { get; init; }

    /// <summary>Save memory by recomputing activations in the backward pass.</summary>
    [JobOption("--activation-checkpointing", "Save memory by recomputing activations in the backward pass")]
    public bool ActivationCheckpointing { get; init; }

    /// <summary>Keep the sharded optimizer state in CPU memory.</summary>
    [JobOption("--offload-optimizer", "Keep the sharded optimizer state in CPU memory")]
    public bool OffloadOptimizer { get; init; }

    /// <summary>Number of local steps between synchronizations.</summary>
    [JobOption("--local-steps", "H", "Number of local steps between synchronizations [default: 16]")]
    public int? LocalSteps { get; init; }

    /// <summary>Outer optimizer applied at each synchronization: average, or diloco (Nesterov momentum on the mean update).</summary>
    [JobOption(
        "--outer", "O",
        "Outer optimizer applied at each synchronization: average, or diloco (Nesterov momentum on the mean update) [default: "
        + "average]")]
    public string? Outer { get; init; }

    /// <summary>Outer learning rate of DiLoCo.</summary>
    [JobOption("--outer-learning-rate", "LR", "Outer learning rate of DiLoCo [default: 0.7]")]
    public double? OuterLearningRate { get; init; }

    /// <summary>Outer momentum of DiLoCo.</summary>
    [JobOption("--outer-momentum", "M", "Outer momentum of DiLoCo [default: 0.9]")]
    public double? OuterMomentum { get; init; }

    /// <summary>Synchronize after every step for the first K steps (post-local SGD).</summary>
    [JobOption("--synchronous-steps", "K", "Synchronize after every step for the first K steps (post-local SGD) [default: 0]")]
    public long? SynchronousSteps { get; init; }

    /// <summary>Split the model into F fragments that synchronize in turn.</summary>
    [JobOption("--fragments", "F", "Split the model into F fragments that synchronize in turn [default: 1]")]
    public int? Fragments { get; init; }

    /// <summary>Maximum total number of restarts of failed workers.</summary>
    [JobOption("--restarts", "N", "Maximum total number of restarts of failed workers; requires --gossip push [default: 0]")]
    public int? Restarts { get; init; }

    /// <summary>Gossip mode: average (synchronous neighbour averaging) or push (asynchronous, tolerates worker failures).</summary>
    [JobOption(
        "--gossip", "M",
        "Gossip mode: average (synchronous neighbour averaging) or push (asynchronous, tolerates worker failures) [default: average]")]
    public string? Gossip { get; init; }

    /// <summary>Communication graph: ring, grid, exponential, random:DEGREE or complete.</summary>
    [JobOption(
        "--topology", "T",
        "Communication graph: ring, grid, exponential, random:DEGREE or complete [default: ring; exponential with --gossip push]")]
    public string? Topology { get; init; }

    /// <summary>Step size towards the neighbours' parameters when using --compression, in (0, 1].</summary>
    [JobOption("--consensus-step", "G", "Step size towards the neighbours' parameters when using --compression, in (0, 1] [default: 0.1]")]
    public double? ConsensusStep { get; init; }

    /// <summary>How data is split across workers: iid, dirichlet:ALPHA or shards:K (label skew), or quantity:ALPHA (size skew).</summary>
    [JobOption(
        "--partition", "P",
        "How data is split across workers: iid, dirichlet:ALPHA or shards:K (label skew), or quantity:ALPHA (size skew) [default: "
        + "iid]")]
    public string? Partition { get; init; }

    /// <summary>Join the parameter-server job run by this coordinator.</summary>
    [JobOption(
        "--coordinator", "HOST:PORT",
        "Join the parameter-server job run by this coordinator [default: SKEIN_COORDINATOR if set, otherwise start a new job]",
        IsRecorded = false)]
    public string? Coordinator { get; init; }

    /// <summary>Number of parameter-server shards.</summary>
    [JobOption("--servers", "S", "Number of parameter-server shards [default: 1]")]
    public int? Servers { get; init; }

    /// <summary>Number of servers per shard: 1, or 2 for a backup that takes over on failure.</summary>
    [JobOption("--replicas", "R", "Number of servers per shard: 1, or 2 for a backup that takes over on failure [default: 1]")]
    public int? Replicas { get; init; }

    /// <summary>Consistency model: bsp (synchronous), ssp:BOUND (bounded staleness) or async.</summary>
    [JobOption("--consistency", "C", "Consistency model: bsp (synchronous), ssp:BOUND (bounded staleness) or async [default: bsp]")]
    public string? Consistency { get; init; }

    /// <summary>How stale gradients are down-weighted: none, inverse, exponential:RATE or polynomial:ALPHA.</summary>
    [JobOption(
        "--staleness-weighting", "W",
        "How stale gradients are down-weighted: none, inverse, exponential:RATE or polynomial:ALPHA [default: none]")]
    public string? StalenessWeighting { get; init; }

    /// <summary>
    /// Optimizer on the servers: sgd, momentum, adam, amsgrad or adagrad, with optional settings as in adam,weight-decay=0.01.
    /// </summary>
    [JobOption(
        "--server-optimizer", "O",
        "Optimizer on the servers: sgd, momentum, adam, amsgrad or adagrad, with optional settings as in adam,weight-decay=0.01 "
        + "[default: the --optimizer of skein train, otherwise sgd]")]
    public string? ServerOptimizer { get; init; }

    /// <summary>Strength of delay compensation for stale gradients (DC-ASGD).</summary>
    [JobOption(
        "--delay-compensation", "LAMBDA", "Strength of delay compensation for stale gradients (DC-ASGD); 0 disables it [default: 0]")]
    public float? DelayCompensation { get; init; }

    /// <summary>Assign data to workers on demand, so that slow workers get less and workers can join or leave.</summary>
    [JobOption(
        "--balance",
        "Assign data to workers on demand, so that slow workers get less and workers can join or leave; requires --consistency async")]
    public bool Balance { get; init; }

    /// <summary>Sum the gradients of K workers on the same host before pushing them.</summary>
    [JobOption("--aggregate", "K", "Sum the gradients of K workers on the same host before pushing them [default: 1]")]
    public int? Aggregate { get; init; }

    /// <summary>
    /// The options of <c>--strategy federated</c> that have no property, such as <c>clients</c> and <c>rounds</c>, by their names without
    /// the leading dashes. The <c>skein</c> command checks them.
    /// </summary>
    public IReadOnlyDictionary<string, string>? Federated { get; init; }
}
