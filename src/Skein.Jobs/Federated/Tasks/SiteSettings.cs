using Skein.Federated.Privacy;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>The options that a coordinator publishes beside its schema. <see cref="FederatedJob"/> documents them.</summary>
internal sealed record SiteSettings(
    PrivacyScope? Privacy = null, string? GroupColumn = null, string? TimeColumn = null, float? Threshold = null, int? Trees = null,
    IReadOnlyList<string>? TreeOptions = null, long TreeSeed = 0)
{
    public static SiteSettings Of(FederatedJob job) =>
        new(job.Privacy.Scope, job.GroupColumn, job.TimeColumn, job.Threshold, job.Trees, job.TreeOptions, job.GrowsTrees ? job.Seed : 0);

    public TaskOptions ApplyTo(TaskOptions options) => options with
    {
        GroupColumn = GroupColumn,
        TimeColumn = TimeColumn,
        Threshold = Threshold,
        Trees = Trees,
        TreeOption = TreeOptions ?? [],
        Seed = TreeSeed,
    };
}
