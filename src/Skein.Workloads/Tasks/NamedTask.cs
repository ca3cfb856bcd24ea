using Skein.Workloads.Language;

namespace Skein.Workloads.Tasks;

/// <summary>Adapts a built-in or registered <see cref="Workload"/> to the contract of tasks.</summary>
/// <param name="workload">The workload; null if its model is only loaded or saved.</param>
internal sealed class NamedTask(Workload? workload = null) : LearningTask
{
    public override TaskTraits Traits { get; } = new(workload?.Name ?? "", "")
    {
        ExportedInput = ExportedInput.Tensor,
        PredictsFiles = false,
        HasOwnSplit = true,
        HasFixedDefaults = workload?.InspectData is null,
        DividesData = workload?.Language?.TextFile is not null,
        PrefersBFloat16 = workload?.Name == LanguageModel.Workload.Name || workload?.Name == FashionMnist.Workload.Name,
    };

    public override Workload? Check(TaskOptions options) => workload;

    public override TaskData Prepare(TaskOptions options)
    {
        if (workload!.Language is not { } language) return new NetworkData(this, options, workload);
        Workload chosen = LanguageModel.Choose(language.TextFile, options);

        // The Bible as it is needs no preparation before the workers start.
        bool hasCorpus = Traits.DividesData || options.Given.Intersect(TextWindows.Options).Any();
        return new NetworkData(this, options, hasCorpus ? TextWindows.Fit(chosen, options) : chosen);
    }
}
