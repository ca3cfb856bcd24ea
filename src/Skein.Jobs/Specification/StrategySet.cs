namespace Skein.Jobs.Specification;

/// <summary>A set of strategies.</summary>
[Flags]
internal enum StrategySet
{
    None = 0,
    Single = 1 << 0,
    Ddp = 1 << 1,
    Sharded = 1 << 2,
    Pipeline = 1 << 3,
    Tensor = 1 << 4,
    Mesh = 1 << 5,
    LocalSgd = 1 << 6,
    Gossip = 1 << 7,
    ParameterServer = 1 << 8,

    /// <summary><c>--strategy federated</c> and <c>skein federated simulate</c>.</summary>
    Simulation = 1 << 9,

    /// <summary><c>skein federated server</c>.</summary>
    Coordinator = 1 << 10,

    Auto = 1 << 11,

    ModelParallel = Sharded | Pipeline | Tensor | Mesh,
    Compressing = Ddp | Mesh | LocalSgd | Gossip,
    Grouped = Compressing | ModelParallel | Auto,
    Workers = Single | Grouped | ParameterServer,
    Train = Workers | Simulation,
    Federated = Simulation | Coordinator,
    All = Workers | Federated,
}
