namespace Skein.Jobs.Specification;

/// <summary>The sections of <c>skein train --help-all</c>, in order.</summary>
internal enum HelpGroup
{
    [Section("Common options")] Common,
    [Section("Your own data")] Data,
    [Section("Table format", StrategySet.Train)] TableFormat,
    [Section("Training")] Training,
    [Section("Learning-rate schedule")] Schedule,
    [Section("Trees and blends", StrategySet.Train)] Trees,
    [Section("Recommendations")] Recommendations,
    [Section("LoRA", StrategySet.All)] Lora,
    [Section("Comparing runs")] Tuning,
    [Section("Smaller models")] Shrinking,
    [Section("Job files and custom workloads")] JobFiles,
    [Section("Language models")] Language,
    [Section("Checkpoints")] Checkpoints,
    [Section("Communication", StrategySet.Grouped)] Communication,
    [Section("Elastic training", StrategySet.Grouped)] Elastic,
    [Section("Sharded, pipeline and tensor parallelism", StrategySet.ModelParallel)] ModelParallel,
    [Section("Local SGD", StrategySet.LocalSgd)] LocalSgd,
    [Section("Serverless functions", StrategySet.LocalSgd)] Functions,
    [Section("Gossip", StrategySet.Gossip)] Gossip,
    [Section("Parameter servers", StrategySet.ParameterServer)] ParameterServers,
    [Section("Federated learning", StrategySet.Federated)] Federated,
    [Section("Federated privacy", StrategySet.Federated)] Privacy,
    [Section("Monitoring and debugging")] Monitoring,
    [Section("Fault injection")] Faults,
    [Section("Output")] Output,
}

/// <summary>A help group's title, and the strategies that accept its options unless an option names others.</summary>
[AttributeUsage(AttributeTargets.Field)]
internal sealed class SectionAttribute(string title, StrategySet accepting = StrategySet.Workers) : Attribute
{
    public string Title => title;

    public StrategySet Accepting => accepting;

    public static SectionAttribute Of(HelpGroup group) =>
        (SectionAttribute)GetCustomAttribute(typeof(HelpGroup).GetField($"{group}")!, typeof(SectionAttribute))!;
}
