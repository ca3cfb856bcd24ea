namespace Skein.Jobs;

/// <summary>The sections of <c>skein train --help-all</c>, in order.</summary>
internal enum HelpGroup
{
    [Section("Common options")] Common,
    [Section("Your own data")] Data,
    [Section("Table format", Strategies.Train)] TableFormat,
    [Section("Training")] Training,
    [Section("Learning-rate schedule")] Schedule,
    [Section("Trees and blends", Strategies.Train)] Trees,
    [Section("Recommendations")] Recommendations,
    [Section("LoRA", Strategies.All)] Lora,
    [Section("Comparing runs")] Tuning,
    [Section("Smaller models")] Shrinking,
    [Section("Job files and custom workloads")] JobFiles,
    [Section("Language models")] Language,
    [Section("Checkpoints")] Checkpoints,
    [Section("Communication", Strategies.Grouped)] Communication,
    [Section("Elastic training", Strategies.Grouped)] Elastic,
    [Section("Sharded, pipeline and tensor parallelism", Strategies.ModelParallel)] ModelParallel,
    [Section("Local SGD", Strategies.LocalSgd)] LocalSgd,
    [Section("Serverless functions", Strategies.LocalSgd)] Functions,
    [Section("Gossip", Strategies.Gossip)] Gossip,
    [Section("Parameter servers", Strategies.ParameterServer)] ParameterServers,
    [Section("Federated learning", Strategies.Federated)] Federated,
    [Section("Federated privacy", Strategies.Federated)] Privacy,
    [Section("Monitoring and debugging")] Monitoring,
    [Section("Fault injection")] Faults,
    [Section("Output")] Output,
}

/// <summary>A help group's title, and the strategies that accept its options unless an option names others.</summary>
[AttributeUsage(AttributeTargets.Field)]
internal sealed class SectionAttribute(string title, Strategies accepting = Strategies.Workers) : Attribute
{
    public string Title => title;

    public Strategies Accepting => accepting;

    public static SectionAttribute Of(HelpGroup group) =>
        (SectionAttribute)GetCustomAttribute(typeof(HelpGroup).GetField($"{group}")!, typeof(SectionAttribute))!;
}
