namespace Skein.Jobs;

// The options of particular strategies.
public sealed partial record JobSpec
{
    /// <summary>Transport between ranks: auto, tcp, shm (shared memory) or mpi.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Placement, "--transport", "T",
        "Transport between ranks: auto, tcp, shm (shared memory) or mpi [default: auto]", IsHint = true,
        For = StrategySet.Grouped | StrategySet.ParameterServer)]
    public string? Transport { get; init; }

    /// <summary>How GPU tensors travel between workers: host (through host memory) or nccl (from GPU to GPU).</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Placement, "--backend", "B",
        "How GPU tensors travel between workers: host (through host memory) or nccl (from GPU to GPU) [default: host, or in skein "
        + "train and a DistributedLoop nccl where it works]",
        Choices = ["host", "nccl"], Neutral = "host", For = StrategySet.Single | StrategySet.Ddp | StrategySet.ModelParallel)]
    public string? Backend { get; init; }

    /// <summary>All-reduce algorithm: auto, ring, halving-doubling, tree, hierarchical, direct or bruck.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Placement, "--algorithm", "A",
        "All-reduce algorithm: auto, ring, halving-doubling, tree, hierarchical, direct or bruck [default: auto]", IsHint = true)]
    public string? Algorithm { get; init; }

    /// <summary>Maximum gradient bucket size in MiB. By default, buckets of up to 25 MiB are cut further for overlap.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Placement, "--bucket-mib", "M",
        "Maximum gradient bucket size in MiB [default: 25, cut further for overlap]", AtLeast = 0.001, AtMost = 1024, IsHint = true,
        For = StrategySet.Ddp | StrategySet.Pipeline | StrategySet.Tensor | StrategySet.Mesh, Locality = Locality.FirstRank)]
    public double? BucketMib { get; init; }

    /// <summary>
    /// The number of workers that fit one model, 1 or more, or <c>auto</c> (the default). All workers still read and score a table.
    /// Across hosts, <c>auto</c> times the network and a few steps, uses as many workers as pay, and records that number in
    /// <c>job.json</c>. It can change a network's last bits, but no other model.
    /// </summary>
    [JobOption(
        HelpGroup.Communication, Effect.Layout, "--fit-workers", "auto|N",
        "Number of workers that train one model together; all workers still read and score a table [default: auto, which uses as many as "
        + "make the training faster]",
        For = StrategySet.Single | StrategySet.Ddp, Neutral = "auto")]
    public string? FitWorkers { get; init; }

    /// <summary>
    /// Whether each worker's share of the batch follows its speed. With parameter servers, data is assigned on demand instead, and workers
    /// can join or leave. Unless this is set, to true or false, a job on several hosts without a <see cref="Strategy"/> and without
    /// <see cref="Deterministic"/> balances by itself when their speeds clearly differ.
    /// </summary>
    public bool Balance { get => RequestedBalance == true; init => RequestedBalance = value; }

    /// <summary>The value of <see cref="Balance"/>, or null if it was not set.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Layout, "--balance",
        "Give slow workers a smaller share of each batch; --balance false turns this off. Not with --deterministic. With parameter "
        + "servers, it requires --consistency async, and lets workers join or leave [default: on if the hosts are unequal, unless you "
        + "pass a --strategy other than auto]",
        For = StrategySet.Single | StrategySet.Ddp | StrategySet.Auto | StrategySet.Sharded | StrategySet.LocalSgd
            | StrategySet.ParameterServer,
        Locality = Locality.Servers)]
    internal bool? RequestedBalance { get; init; }

    /// <summary>Finish each step without the gradients of the B slowest workers.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Training, "--backup-workers", "B",
        "Finish each step without the gradients of the B slowest workers [default: 0]", For = StrategySet.Ddp, IsAdjustable = true)]
    public int? BackupWorkers { get; init; }

    /// <summary>
    /// The gradient compression method, such as fp16, int8, topk:0.01 or auto. <c>skein train --help</c> lists all methods.
    /// </summary>
    [JobOption(
        HelpGroup.Communication, Effect.Training, "--compression", "C",
        $"Gradient compression: {JobOptionAttribute.CompressionChoices}; not with --zero. Append per-parameter overrides as in "
        + "topk:0.01;bias,norm=none [default: none]", Neutral = "none",
        For = StrategySet.Compressing | StrategySet.ParameterServer | StrategySet.Federated,
        FederatedHelp = $"Compression of client updates: {JobOptionAttribute.PointToPointChoices} [default: none]",
        IsAdjustable = true, Locality = Locality.Servers)]
    public string? Compression { get; init; }

    /// <summary>Number of warm-up steps over which top-k reduces the fraction it sends from 25% to RATIO.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Training, "--compression-warmup", "K",
        "Number of warm-up steps over which top-k reduces the fraction it sends from 25% to RATIO [default: 0]",
        For = StrategySet.Compressing, IsAdjustable = true)]
    public int? CompressionWarmup { get; init; }

    /// <summary>Clip each bucket's gradient norm to this value before compression.</summary>
    [JobOption(
        HelpGroup.Communication, Effect.Training, "--compression-clip", "NORM",
        "Clip each bucket's gradient norm to this value before compression [default: no clipping]", For = StrategySet.Compressing,
        IsAdjustable = true)]
    public double? CompressionClip { get; init; }

    /// <summary>Keep training while at least MIN ranks are alive, and admit new ranks up to MAX.</summary>
    [JobOption(
        HelpGroup.Elastic, Effect.Placement, "--elastic", "MIN:MAX",
        "Keep training while at least MIN ranks are alive, and admit new ranks up to MAX")]
    public string? Elastic { get; init; }

    /// <summary>When a host gets SIGTERM, remove only that host from an elastic job. The launchers on a cluster carry this out.</summary>
    [JobOption(
        HelpGroup.Elastic, Effect.Placement, "--preemptible",
        "When a host gets SIGTERM, remove only that host from an elastic job, as long as MIN workers remain", IsRecorded = false,
        Locality = Locality.Host)]
    public bool Preemptible { get; init; }

    /// <summary>
    /// Scale the batch with the number of workers (--batch-size is for MAX workers) and the learning rate by this rule: linear, sqrt or
    /// constant.
    /// </summary>
    [JobOption(
        HelpGroup.Elastic, Effect.Training, "--elastic-batch", "RULE",
        "Scale the batch with the number of workers (--batch-size is for MAX workers) and the learning rate by this rule: linear, sqrt or "
        + "constant [default: fixed global batch size]", Choices = ["linear", "sqrt", "constant"], Noun = "rule", IsAdjustable = true)]
    public string? ElasticBatch { get; init; }

    /// <summary>Survive R simultaneous failures of ranks that hold model shards, using in-memory copies or parity on other ranks.</summary>
    [JobOption(
        HelpGroup.Elastic, Effect.Placement, "--redundancy", "R[:parity]",
        "Survive R simultaneous failures of ranks that hold model shards, using in-memory copies or parity on other ranks [default: 1 "
        + "with --elastic, or one host's workers with --preemptible]", For = StrategySet.Grouped | StrategySet.ParameterServer)]
    public string? Redundancy { get; init; }

    /// <summary>Refresh the redundant copies every K steps.</summary>
    [JobOption(
        HelpGroup.Elastic, Effect.Placement, "--redundancy-every", "K",
        "Refresh the redundant copies every K steps; a failure loses at most K steps [default: an interval that costs 2% of training time]",
        AtLeast = 1, Needs = "--redundancy R")]
    public int? RedundancyEvery { get; init; }

    /// <summary>Device mesh: the number of data-, pipeline- and tensor-parallel workers, for example dp=2,pp=2,tp=1.</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--mesh", "M",
        "Device mesh: the number of data-, pipeline- and tensor-parallel workers, for example dp=2,pp=2,tp=1", For = StrategySet.Mesh)]
    public string? Mesh { get; init; }

    /// <summary>ZeRO stage: 1 shards optimizer state, 2 also gradients, 3 also parameters (FSDP).</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--zero", "STAGE",
        "ZeRO stage: 1 shards optimizer state, 2 also gradients, 3 also parameters (FSDP) [default: 3 with --strategy sharded, no "
        + "sharding with --strategy mesh]", AtLeast = 1, AtMost = 3, For = StrategySet.Sharded | StrategySet.Mesh)]
    public int? Zero { get; init; }

    /// <summary>Keep the sharded optimizer state in CPU memory.</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Placement, "--offload-optimizer", "Keep the sharded optimizer state in CPU memory",
        For = StrategySet.Sharded | StrategySet.Mesh, Locality = Locality.Host)]
    public bool OffloadOptimizer { get; init; }

    /// <summary>Save memory by recomputing activations in the backward pass.</summary>
    [JobOption(
        HelpGroup.Training, Effect.Placement, "--activation-checkpointing",
        "Save memory by recomputing activations in the backward pass, which makes each step slower", Locality = Locality.Host)]
    public bool ActivationCheckpointing { get; init; }

    /// <summary>Pipeline schedule: gpipe, 1f1b, interleaved:V or zero-bubble.</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--schedule", "S",
        "Pipeline schedule: gpipe, 1f1b, zero-bubble, or interleaved:V, which needs V layers for each stage [default: 1f1b]",
        For = StrategySet.Pipeline | StrategySet.Mesh)]
    public string? Schedule { get; init; }

    /// <summary>Number of micro-batches per pipeline step.</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--micro-batches", "M",
        "Number of micro-batches per pipeline step; replaces --gradient-accumulation [default: 4 per stage, limited by the batch size]",
        AtLeast = 1, For = StrategySet.Pipeline | StrategySet.Mesh)]
    public int? MicroBatches { get; init; }

    /// <summary>
    /// How layers are assigned to pipeline stages: by estimated cost (deterministic), by profiled cost, or as explicit layer counts such
    /// as 3,4.
    /// </summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--split", "S",
        "How layers are assigned to pipeline stages: by estimated cost (deterministic), by profiled cost, or as explicit layer counts "
        + "such as 3,4 [default: estimated]", For = StrategySet.Pipeline | StrategySet.Mesh)]
    public string? Split { get; init; }

    /// <summary>With tensor parallelism, also split normalization and dropout along the sequence dimension.</summary>
    [JobOption(
        HelpGroup.ModelParallel, Effect.Layout, "--sequence-parallel",
        "With tensor parallelism, also split normalization and dropout along the sequence dimension",
        For = StrategySet.Tensor | StrategySet.Mesh)]
    public bool SequenceParallel { get; init; }

    /// <summary>Number of local steps between synchronizations.</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--local-steps", "H",
        "Number of local steps between synchronizations [default: 16; with Adam, 32 / workers, from 4 to 16; with Muon, 4]",
        IsAdjustable = true)]
    public int? LocalSteps { get; init; }

    /// <summary>Outer optimizer applied at each synchronization: average, or diloco (Nesterov momentum on the mean update).</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--outer", "O",
        "Outer optimizer applied at each synchronization: average, or diloco (Nesterov momentum on the mean update) [default: average]",
        Choices = ["average", "diloco"], Noun = "outer optimizer", IsAdjustable = true)]
    public string? Outer { get; init; }

    /// <summary>Outer learning rate of DiLoCo.</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--outer-learning-rate", "LR", "Outer learning rate of DiLoCo [default: 0.7]",
        IsAdjustable = true)]
    public double? OuterLearningRate { get; init; }

    /// <summary>Outer momentum of DiLoCo.</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--outer-momentum", "M",
        "Outer momentum of DiLoCo [default: 0.9; 0.3 for up to 16 local steps]", IsAdjustable = true)]
    public double? OuterMomentum { get; init; }

    /// <summary>Synchronize after every step for the first K steps (post-local SGD).</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--synchronous-steps", "K",
        "Synchronize after every step for the first K steps (post-local SGD) [default: 0]", IsAdjustable = true)]
    public long? SynchronousSteps { get; init; }

    /// <summary>Split the model into F fragments that synchronize in turn.</summary>
    [JobOption(
        HelpGroup.LocalSgd, Effect.Training, "--fragments", "F", "Split the model into F fragments that synchronize in turn [default: 1]",
        IsAdjustable = true)]
    public int? Fragments { get; init; }

    /// <summary>Gossip mode: average (synchronous neighbour averaging) or push (asynchronous, tolerates worker failures).</summary>
    [JobOption(
        HelpGroup.Gossip, Effect.Training, "--gossip", "M",
        "Gossip mode: average (synchronous neighbour averaging) or push (asynchronous, tolerates worker failures) [default: average]",
        Choices = ["average", "push"], Noun = "gossip mode", IsAdjustable = true)]
    public string? Gossip { get; init; }

    /// <summary>Communication graph: ring, grid, exponential, random:DEGREE or complete.</summary>
    [JobOption(
        HelpGroup.Gossip, Effect.Training, "--topology", "T",
        "Communication graph: ring, grid, exponential, random:DEGREE or complete [default: ring; exponential with --gossip push]",
        IsAdjustable = true)]
    public string? Topology { get; init; }

    /// <summary>Step size towards the neighbours' parameters when using --compression, in (0, 1].</summary>
    [JobOption(
        HelpGroup.Gossip, Effect.Training, "--consensus-step", "G",
        "Step size towards the neighbours' parameters when using --compression, in (0, 1] [default: 0.1]", IsAdjustable = true)]
    public double? ConsensusStep { get; init; }

    /// <summary>How data is split across workers: iid, dirichlet:ALPHA or shards:K (label skew), or quantity:ALPHA (size skew).</summary>
    [JobOption(
        HelpGroup.Gossip, Effect.Training, "--partition", "P",
        "How data is split across workers: iid, dirichlet:ALPHA or shards:K (label skew), or quantity:ALPHA (size skew) [default: iid]",
        For = StrategySet.Gossip | StrategySet.Simulation,
        FederatedHelp = "How data is split across clients: iid, dirichlet:ALPHA or shards:K (label skew), quantity:ALPHA (size skew), "
        + "natural (by data source), column:NAME (by a table's column), or drawn:K (K random samples each, which allows more clients than "
        + "samples) [default: iid]", IsAdjustable = true)]
    public string? Partition { get; init; }

    /// <summary>Maximum total number of restarts of failed workers.</summary>
    [JobOption(
        HelpGroup.Gossip, Effect.Placement, "--restarts", "N",
        "Maximum total number of restarts of failed workers; requires --gossip push [default: 0]", AtLeast = 0, Neutral = "0",
        Locality = Locality.Host)]
    public int? Restarts { get; init; }

    /// <summary>Number of parameter-server shards.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Placement, "--servers", "S", "Number of parameter-server shards [default: 1]", AtLeast = 1,
        Locality = Locality.Servers)]
    public int? Servers { get; init; }

    /// <summary>Number of servers per shard: 1, or 2 for a backup that takes over on failure.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Placement, "--replicas", "R",
        "Number of servers per shard: 1, or 2 for a backup that takes over on failure [default: 1]", Locality = Locality.Servers)]
    public int? Replicas { get; init; }

    /// <summary>Consistency model: bsp (synchronous), ssp:BOUND (bounded staleness) or async.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Training, "--consistency", "C",
        "Consistency model: bsp (synchronous), ssp:BOUND (bounded staleness) or async [default: bsp]", IsAdjustable = true,
        Locality = Locality.Servers)]
    public string? Consistency { get; init; }

    /// <summary>How stale gradients are down-weighted: none, inverse, exponential:RATE or polynomial:ALPHA.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Training, "--staleness-weighting", "W",
        "How stale gradients are down-weighted: none, inverse, exponential:RATE or polynomial:ALPHA [default: none]", IsAdjustable = true,
        Locality = Locality.Servers)]
    public string? StalenessWeighting { get; init; }

    /// <summary>
    /// Optimizer on the servers: sgd, momentum, adam, adamw, amsgrad or adagrad, with optional settings as in adam,weight-decay=0.01.
    /// </summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Training, "--server-optimizer", "O",
        "Optimizer on the servers: sgd, momentum, adam, adamw, amsgrad or adagrad, with optional settings as in adam,weight-decay=0.01 "
        + "[default: the --optimizer of skein train, otherwise sgd]", IsAdjustable = true)]
    public string? ServerOptimizer { get; init; }

    /// <summary>Strength of delay compensation for stale gradients (DC-ASGD).</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Training, "--delay-compensation", "LAMBDA",
        "Strength of delay compensation for stale gradients (DC-ASGD); 0 disables it [default: 0]", AtLeast = 0, IsAdjustable = true,
        Locality = Locality.Servers)]
    public float? DelayCompensation { get; init; }

    /// <summary>Sum the gradients of K workers on the same host before pushing them.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Layout, "--aggregate", "K",
        "Sum the gradients of K workers on the same host before pushing them [default: 1]")]
    public int? Aggregate { get; init; }

    /// <summary>Join the parameter-server job run by this coordinator.</summary>
    [JobOption(
        HelpGroup.ParameterServers, Effect.Placement, "--coordinator", "HOST:PORT",
        "Join the parameter-server job run by this coordinator [default: SKEIN_COORDINATOR if set, otherwise start a new job]",
        IsRecorded = false, Locality = Locality.Host)]
    public string? Coordinator { get; init; }
}
