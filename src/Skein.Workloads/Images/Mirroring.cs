using System.Text.RegularExpressions;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Images;

/// <summary>Warns where <see cref="ImageAugmentation.Flip"/> would turn one class into another.</summary>
internal static partial class Mirroring
{
    public static Notice[] Check(ImageAugmentation augmentation, IEnumerable<string> labels) =>
        augmentation == ImageAugmentation.Flip && labels.Where(static label => Direction().IsMatch(label)).ToArray() is [_, ..] directed
            ? [new(NoticeCode.MirroredClasses,
                $"--augment flip mirrors images and keeps their labels, but the {Plural.Inflect(directed.Length, "class")} "
                + $"{NameLookup.List(directed)} may have a direction: pass --augment shift")]
            : [];

    // A whole word, also in snake case or camel case.
    [GeneratedRegex("((?<![A-Za-z])|(?<=[a-z])(?=[A-Z]))(?i:left|right|east|west|clockwise|c?cw)(?![a-z])")]
    private static partial Regex Direction();
}
