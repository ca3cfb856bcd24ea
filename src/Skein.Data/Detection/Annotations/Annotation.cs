using Skein.Data.Images;

namespace Skein.Data.Detection.Annotations;

/// <summary>What an annotation file says about one image, before it is checked against that image.</summary>
/// <param name="File">The annotation file's name in its <see cref="AnnotatedFolder"/>.</param>
/// <param name="Image">The image's name in the folder.</param>
/// <param name="Boxes">The objects; null if the file could not be read and was skipped.</param>
internal sealed record Annotation(string File, string Image, IEnumerable<WrittenBox>? Boxes)
{
    /// <summary>The image's size according to the file; null if it states none.</summary>
    public (double Height, double Width)? Size { get; init; }

    /// <summary>Whether the boxes are in fractions of the image instead of pixels.</summary>
    public bool IsRelative { get; init; }

    /// <summary>The labeling tool, if the file names one.</summary>
    public string? Tool { get; init; }

    /// <summary>Whether the tool shows images upright, although it may state their stored size.</summary>
    public bool IsDrawnUpright => Tool == "Label Studio";

    /// <summary>The split that the file's name stands for, or null.</summary>
    public RowRole? Split { get; init; }
}

/// <summary>A box in its file's units.</summary>
/// <param name="Place">Locates it in its file, such as <c>line 3</c>.</param>
/// <param name="Label">Its class.</param>
/// <param name="Left">The least x.</param>
/// <param name="Top">The least y.</param>
/// <param name="Right">The greatest x.</param>
/// <param name="Bottom">The greatest y.</param>
/// <param name="IsCrowd">See <see cref="Box.IsCrowd"/>.</param>
internal sealed record WrittenBox(string Place, string Label, double Left, double Top, double Right, double Bottom, bool IsCrowd = false);

/// <summary>Refuses bad images and annotations, or skips and counts them; and counts what the user should be told.</summary>
/// <param name="skipBad">Whether to skip.</param>
internal sealed class AnnotationFindings(bool skipBad)
{
    private const string SkipRemedy = ", or pass --skip-bad-rows";

    private readonly OrderedDictionary<(NoticeCode Code, string Text), (int Count, string First)> counts = [];
    private readonly HashSet<string> missing = [];

    /// <inheritdoc cref="ImageTask.IsolatesImages"/>
    public bool IsolatesImages { get; init; }

    /// <summary>One note for each kind of finding, with its count and its first example.</summary>
    public IEnumerable<Notice> Notices =>
        from one in counts
        let parts = one.Key.Text.Split(['[', ']'], 3)
        select new Notice(one.Key.Code, $"{parts[0]}{Plural.Count(one.Value.Count, parts[1])}{parts[2]}, such as {one.Value.First}");

    /// <summary>Counts a finding, whose text has the counted noun in brackets: <c>skipped [bad image]</c>.</summary>
    public void Note(NoticeCode code, string finding, string example) =>
        counts[(code, finding)] = counts.TryGetValue((code, finding), out var known) ? (known.Count + 1, known.First) : (1, example);

    /// <exception cref="InvalidDataException">Bad input is not to be skipped.</exception>
    public void BadBox(string place, string problem) => Reject("[bad box]", $"{place}: {problem}", "correct or remove it");

    /// <inheritdoc cref="BadBox"/>
    public void BadFile(string path, string problem) =>
        Reject("[image] with a bad annotation", $"{path}: {problem.TrimEnd('.')}", "correct it");

    /// <inheritdoc cref="BadBox"/>
    public void MissingImage(string path, string image)
    {
        Reject("[missing image]", $"{path}: its image {image} is missing", "add the image");
        missing.Add(AnnotatedFolder.StemOf(image));
    }

    /// <summary>Returns whether an image of this name has been counted as missing.</summary>
    public bool IsMissing(string image) => missing.Contains(AnnotatedFolder.StemOf(image));

    /// <inheritdoc cref="BadBox"/>
    public void BadImage(string path, InvalidDataException error) => Note(
        NoticeCode.BadRows, "skipped [bad image]", skipBad ? path : throw error);

    private void Reject(string kind, string problem, string remedy) =>
        Note(NoticeCode.BadRows,
            $"skipped {kind}", skipBad ? problem : throw new InvalidDataException($"{problem}; {remedy}{SkipRemedy}"));
}
