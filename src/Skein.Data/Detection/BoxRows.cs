using Skein.Data.Prediction;
using Skein.Preprocessing.Images;

namespace Skein.Data.Detection;

/// <summary>Turns a detector's boxes into rows, and counts the images that have none. Not thread-safe.</summary>
/// <param name="unit">"image" or "frame".</param>
/// <param name="canvas">The detector's input.</param>
/// <param name="options">Receives the notices.</param>
internal sealed class BoxRows(string unit, InputCanvas canvas, PredictionOptions options)
{
    private readonly ShapeCheck shapes = new(canvas, unit);
    private long seen, empty;

    public static IReadOnlyList<ColumnSpec> Columns { get; } =
    [
        new("label", ColumnKind.Text),
        .. new[] { "score", "x", "y", "width", "height" }.Select(static name => new ColumnSpec(name, ColumnKind.Number)),
    ];

    /// <summary>Counts some images, and returns the values of <see cref="Columns"/> for their boxes, in pixels.</summary>
    public Column[] Add((Box[] Boxes, int Height, int Width)[] images)
    {
        foreach ((_, int height, int width) in images) shapes.Add((height, width));
        seen += images.Length;
        empty += images.Count(static image => image.Boxes.Length == 0);
        Row[] rows = [.. from image in images from box in image.Boxes select new Row(box, image.Height, image.Width)];
        return
        [
            Column.FromTexts(Columns[0].Name, Array.ConvertAll(rows, static row => row.Box.Label)),
            Numbers(1, static row => row.Box.Score),
            Numbers(2, static row => row.Box.Left * row.Width),
            Numbers(3, static row => row.Box.Top * row.Height),
            Numbers(4, static row => row.Box.Width * row.Width),
            Numbers(5, static row => row.Box.Height * row.Height),
        ];

        Column Numbers(int column, Func<Row, float> valueOf) =>
            Column.FromNumbers(Columns[column].Name, Array.ConvertAll(rows, row => Predictor.Widen(valueOf(row))));
    }

    /// <summary>Raises the notices about the images of all ranks. Collective.</summary>
    public void Conclude()
    {
        shapes.Conclude(options.Group, options.Notify);
        long none = options.Group.Total(empty);
        long all = options.Group.Total(seen);
        if (none == 0) return;
        options.Notify(NoticeCode.FewResults,
            $"nothing was found in {none:N0} of {Plural.Count(all, unit)}, which {Plural.Choose(none, "has", "have")} no rows");
    }

    private readonly record struct Row(Box Box, int Height, int Width);
}
