using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Cases;

namespace Skein.Workloads.Images;

/// <summary>Finds the misclassified images whose true class got the lowest probability, in the pass that scores them.</summary>
/// <param name="images">The scored images.</param>
internal sealed class WorstMistakes(ImageDataset images)
{
    private const int MaxShown = 12, LongerSide = 112, JpegQuality = 70, Digits = 3;

    // Enough for a class, a subfolder and a file, and seldom for the rest of the user's path.
    private const int NameParts = 3;

    private static readonly JsonSerializerOptions Json = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    private Mistake[] worst = [];
    private long count;

    /// <summary>Takes a batch of this rank's images, and the target whose threshold decides their classes.</summary>
    public void Add(ScoredBatch batch, Target target)
    {
        List<Mistake> found = [];
        for (int at = 0; at < batch.Rows.Length; at++)
        {
            ReadOnlySpan<float> probabilities = batch.Predictions.AsSpan(at * target.Width, target.Width);
            int truth = (int)batch.Truth[at];
            int predicted = batch.Decisions?[at] ?? target.Decide(probabilities);
            if (predicted != truth) found.Add(new(batch.Rows[at], truth, probabilities[truth], predicted, probabilities[predicted]));
        }

        count += found.Count;
        worst = SelectWorst(worst.Concat(found));
    }

    /// <summary>Returns the data of the report's card, with the thumbnails of all ranks' worst mistakes. Collective.</summary>
    public JsonObject Draw(IReadOnlyList<string> labels, ReadingGroup peers)
    {
        Mistake[] chosen = SelectWorst(peers.Concat(worst));
        ShownImage?[] local = peers.Together(() => Array.ConvertAll(chosen, one => worst.Contains(one) ? Show(one, labels) : null));
        ShownImage?[][] ofRanks = peers.AllGather(local);
        ShownImage[] shown = [.. chosen.SelectMany((_, at) => ofRanks.Select(ofRank => ofRank[at]).OfType<ShownImage>().Take(1))];
        long total = peers.Total(count);
        var card = new { Count = total, Worst = shown, Withheld = chosen.Length - shown.Length };
        return JsonSerializer.SerializeToNode(new { Mistakes = card }, Json)!.AsObject();
    }

    // A model that has diverged has no order of mistakes, and JSON has no NaN.
    private static Mistake[] SelectWorst(IEnumerable<Mistake> mistakes) =>
    [
        .. mistakes.Where(static one => float.IsFinite(one.OfTruth + one.OfPredicted))
            .OrderBy(static one => one.OfTruth).ThenBy(static one => one.Row).Take(MaxShown),
    ];

    private ShownImage? Show(Mistake mistake, IReadOnlyList<string> labels)
    {
        ImageEntry image = images.FindEntry(mistake.Row);
        if (ArchiveExport.MayShowText(image)) return null;
        string name = string.Join('/', image.Path.Split('/', Path.DirectorySeparatorChar).TakeLast(NameParts));
        byte[] jpeg = Thumbnail.Encode(images.ReadPixels(mistake.Row), images.Shape, LongerSide, JpegQuality);
        return new(name, labels[mistake.Truth], labels[mistake.Predicted], Math.Round(mistake.OfPredicted, Digits), jpeg);
    }

    private readonly record struct Mistake(long Row, int Truth, float OfTruth, int Predicted, float OfPredicted);

    private sealed record ShownImage(string Name, string Truth, string Predicted, double Probability, byte[] Jpeg);
}
