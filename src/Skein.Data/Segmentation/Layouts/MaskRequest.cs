using Skein.Data.Images;
using Skein.Data.Migrations;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>How images and their masks are listed.</summary>
/// <param name="Notify">Takes the counts of the unused files.</param>
internal sealed record MaskRequest(Action<Notice> Notify)
{
    public DataRuleSet Rules { get; init; } = DataRuleSet.Latest;

    /// <summary>Whether to skip and count the images that are missing or lack a mask.</summary>
    public bool SkipBad { get; init; }

    /// <inheritdoc cref="ImageTask.IsolatesImages"/>
    public bool IsolatesImages { get; init; }

    /// <inheritdoc cref="ImageTask.HoldsOutVaFolders"/>
    public Func<bool> HoldsOutVaFolders { get; init; } = static () => true;

    /// <summary>The model or schema that the images must suit, or null.</summary>
    public SegmenterSpec? Model { get; init; }

    /// <summary>The mask values that already have names: by default, the model's.</summary>
    public IReadOnlyDictionary<int, string> Names
    {
        get => field ?? Model?.Classes.Values.Zip(Model.Classes.Labels).ToDictionary() ?? [];
        init;
    }
}
