using Skein.Data.Schemas;
using Skein.Preprocessing.Images;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>
/// Tells all parties of a federation whether its detector pads or stretches images. An initial model keeps its way. The choice travels
/// beside the schema, like <see cref="SharedPixelRange"/>.
/// </summary>
internal static class SharedProportions
{
    /// <summary>Returns the settings with the choice of a coordinator's job.</summary>
    /// <exception cref="UsageException">The initial model is invalid.</exception>
    public static SiteSettings Choose(SiteSettings sites, FederatedJob job, TaskOptions options)
    {
        if (job.Schema is not { HasBoxes: true }) return sites;
        if (job.Spec.InitFrom is not { } path) return sites with { PadsImages = options.Rules.PadsDetectorImages };
        ModelDescription initial = Usage.OfData(() => ModelFolder.Describe(ModelFolder.Find(path)));
        return sites with { PadsImages = Usage.OfData(() => InputCanvas.ReadKeepsProportions(initial.Preprocessing)) };
    }

    /// <summary>Returns the schema by which a party reads its images.</summary>
    public static DataSchema Apply(DataSchema schema, SiteSettings? sites) =>
        sites is { PadsImages: true } && schema is { HasBoxes: true, Image: { } image }
            ? schema with { Image = image with { KeepsProportions = true } }
            : schema;
}
