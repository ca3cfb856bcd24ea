using Skein.Core.Notices;
using Skein.Data.Detection;
using Skein.Data.Prediction;
using Skein.Data.Tests.Images;

namespace Skein.Data.Tests.Detection;

/// <summary>A perfect detector, on one image with a grid of 400 objects.</summary>
public sealed class DetectionPredictorTests : IDisposable
{
    private static readonly (float X, float Y)[] Corners = [.. Enumerable.Range(0, 400).Select(static n => (n % 20 / 20f, n / 20 / 20f))];

    private readonly string root = Directory.CreateTempSubdirectory("skein-dense-").FullName;
    private readonly List<NoticeCode?> notices = [];
    private readonly DetectionPredictor predictor = new(
        new(new(new(32, 32, 3), [], []), ["seed"], []),
        static (_, _, threshold, max) => BoxSelection.Select(
            [.. Corners.SelectMany(static at => new[] { at.X, at.Y, at.X + 0.04f, at.Y + 0.04f, 3 })], 1, ["seed"], threshold, max));

    public DetectionPredictorTests()
    {
        TestImages.Save($"{root}/a.png", TestImages.Encode(32, 32, static (_, x) => TestImages.Gray(x)));
        File.WriteAllText($"{root}/data.yaml", "names: [seed]");
        File.WriteAllLines(
            $"{root}/a.txt", Corners.Select(static at => FormattableString.Invariant($"0 {at.X + 0.02} {at.Y + 0.02} .04 .04")));
    }

    private PredictionOptions Options => new() { NoticeRaised = notice => notices.Add(notice.Kind) };

    public void Dispose()
    {
        predictor.Dispose();
        Directory.Delete(root, recursive: true);
    }

    [Theory]
    [InlineData(null, 400, 1)]
    [InlineData(200, 200, 0.5)]
    [InlineData(500, 400, 1)]
    public void Only_a_given_limit_cuts_the_boxes_or_the_metrics(int? limit, int rows, double precision)
    {
        PredictionOptions options = Options with { MaxBoxes = limit };

        Assert.Equal(rows, predictor.Predict(root, $"{root}/boxes.csv", options));
        Assert.Equal(precision, predictor.Score(root, options).Metrics["map_50"], 0.01);
    }

    [Theory]
    [InlineData("")]
    [InlineData("data.yaml")]
    public void Training_data_with_a_damaged_image_can_be_predicted_from(string file)
    {
        File.WriteAllText($"{root}/b.png", "no image");
        (string data, string output) = (Path.Combine(root, file), $"{root}/boxes.csv");

        Assert.Throws<InvalidDataException>(() => predictor.Predict(data, output));
        Assert.Equal(400, predictor.Predict(data, output, Options with { Table = new() { SkipBadRows = true } }));
        Assert.Contains(NoticeCode.BadRows, notices);
    }
}
