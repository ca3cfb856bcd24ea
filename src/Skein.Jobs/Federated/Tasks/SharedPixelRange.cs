using Skein.Data.Images;
using Skein.Data.Schemas;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>
/// Gives all parties of a federation one pixel range: the initial model's, else the schema's, else each scan's own percentiles. It travels
/// beside the schema.
/// </summary>
internal static class SharedPixelRange
{
    /// <summary>Returns the settings with the range of a coordinator's job.</summary>
    /// <exception cref="UsageException">The initial model is invalid.</exception>
    public static SiteSettings Choose(SiteSettings sites, FederatedJob job, ResolvedGroup resolved)
    {
        if (job.Schema?.Image is not { } image) return sites;
        if (!job.OnlyScores && !resolved.Choose("shared-pixel-range", true)) return sites;
        PixelRange? range = job.Spec.InitFrom is { } model ? ReadRange(model) : null;
        if (!job.OnlyScores) range ??= image.Range ?? PixelRange.OwnPercentiles;
        if (range is null) sites = sites with { FitsWhiteLevel = false };
        return range == image.Range ? sites : sites with { PixelRange = range?.ToString() ?? ResolvedGroup.None };
    }

    /// <summary>Returns the schema by which a party reads its images.</summary>
    /// <exception cref="UsageException">The coordinator's range is invalid.</exception>
    public static DataSchema Apply(DataSchema schema, SiteSettings? sites)
    {
        if (schema.Image is not { } image || sites?.PixelRange is not { } text) return schema;
        PixelRange? range = text == ResolvedGroup.None ? null : Usage.Of(() => PixelRange.Parse(text));
        return schema with { Image = image with { Range = range } };
    }

    /// <summary>Says so if an initial model overrides the range of the schema.</summary>
    public static void NoteOverride(DataSchema schema, SiteSettings? sites)
    {
        if (schema.Image?.Range is not { } unused || sites?.PixelRange is not { } kept) return;
        NoticeLog.Raise(NoticeCode.UnusedOption, $"the schema's pixel_range {unused} has no effect, because the initial model has {kept}");
    }

    private static PixelRange? ReadRange(string model) =>
        Usage.OfData(() => PixelRange.FromJson(ModelFolder.Describe(ModelFolder.Find(model)).Preprocessing));
}
