using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Preprocessing.Schemas;

namespace Skein.Data.Schemas;

/// <summary>Creates and checks a schema whose task is detection.</summary>
internal static class BoxSchema
{
    public const string Task = SchemaTerms.BoxTask;

    public static DataSchema Describe(ImageShape shape, IReadOnlyList<string> labels) => new()
    {
        Target = new("boxes", ColumnType.Category) { Values = labels },
        Image = shape with { WhiteLevel = 0, Range = shape.Mapping, KeepsProportions = false },
        HasBoxes = true,
    };

    /// <summary>Says why no detector can follow a schema, or returns null.</summary>
    public static string? FindDefect(DataSchema schema)
    {
        if (schema.Image is not { Channels: 3 } image) return $"{Task} needs an 'image' with 3 'channels', also for gray images";
        if (schema.PositiveLabel is not null) return $"{Task} has no 'positive' label";
        bool areEven = image.Height % DetectorSpec.SideStep == 0 && image.Width % DetectorSpec.SideStep == 0;
        return areEven ? null : $"a detector's 'height' and 'width' must be multiples of {DetectorSpec.SideStep}";
    }
}
