using System.Globalization;
using Skein.Edge;
using Skein.TestKit;
using SkiaSharp;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Today's Skein.Edge runs the exports of a release, with the results of that release's <c>skein predict</c>.</summary>
[Trait("Kind", "Numeric")]
public sealed class ReleasedExportTests
{
    [Theory]
    [InlineData("e6fa931b/trees")]
    [InlineData("e6fa931b/blend")]
    [InlineData("331e1596/large-table")]
    [InlineData("331e1596/weights")]
    [InlineData("331e1596/intervals")]
    [InlineData("d7e8ddf9/large-table")]
    [InlineData("d7e8ddf9/refit")]
    [InlineData("347dc2e8/awkward-cells")]
    [InlineData("583eea65/floor")]
    [InlineData("eee8a3ee/decided-table")]
    public void A_regressor_predicts_the_released_numbers(string name)
    {
        using var files = new ReleaseScenario(name);
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        AssertReleased(files, "prediction", Rows(files).Select(row => model.Predict(row)), static one => [one.Value]);
    }

    [Theory]
    [InlineData("e6fa931b/splits")]
    [InlineData("331e1596/small-table")]
    [InlineData("d7e8ddf9/small-table")]
    [InlineData("347dc2e8/small-table")]
    [InlineData("de4c4759/small-table")]
    [InlineData("583eea65/calibration")]
    public void A_classifier_predicts_the_released_labels_and_probabilities(string name)
    {
        using var files = new ReleaseScenario(name);
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        AssertReleased(
            files, "prediction,probability_no,probability_yes", Rows(files).Select(row => model.Predict(row)),
            static one => [one.Label, one.Probabilities["no"], one.Probabilities["yes"]]);
    }

    [Theory]
    [InlineData("e6fa931b/anomaly")]
    [InlineData("331e1596/anomaly")]
    [InlineData("d7e8ddf9/anomaly")]
    public void An_anomaly_detector_raises_the_released_alarms(string name)
    {
        using var files = new ReleaseScenario(name);
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        AssertReleased(files, "score,prediction", Rows(files).Select(row => model.Predict(row)), static one => [one.Value, one.Label]);
    }

    [Fact]
    public void A_text_classifier_gives_the_released_probabilities_from_TF_IDF()
    {
        using var files = new ReleaseScenario("d7e8ddf9/tf-idf");
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        AssertReleased(
            files, "prediction,probability_Ford,probability_Lada,probability_Škoda", Rows(files).Select(row => model.Predict(row)),
            static one => [one.Label, one.Probabilities["Ford"], one.Probabilities["Lada"], one.Probabilities["Škoda"]]);
    }

    [Fact]
    public void A_spike_detector_raises_the_released_alarms_row_by_row()
    {
        using var files = new ReleaseScenario("d7e8ddf9/spikes");
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        var series = new EdgeSeries(model);
        AssertReleased(files, "score,prediction", Rows(files).Select(row => series.Predict(row)), static one => [one.Value, one.Label]);
    }

    [Fact]
    public void A_windowed_model_predicts_the_released_numbers_row_by_row()
    {
        using var files = new ReleaseScenario("e6fa931b/window");
        using var model = EdgePredictor.Open(files.PathOf("model.onnx"), threads: 1);
        var series = new EdgeSeries(model);
        AssertReleased(files, "prediction", Rows(files).Select(row => series.Predict(row)), static one => [one.Value]);
    }

    [Theory]
    [InlineData("e6fa931b/forecast")]
    [InlineData("331e1596/periods")]
    [InlineData("d7e8ddf9/forecast")]
    [InlineData("d7e8ddf9/counted-periods")]
    [InlineData("347dc2e8/forecast")]
    [InlineData("eee8a3ee/decided-forecast")]
    public void A_forecaster_gives_the_released_forecasts_and_intervals(string name)
    {
        using var files = new ReleaseScenario(name);
        using var model = EdgeForecaster.Open(files.PathOf("model.onnx"), threads: 1);
        AssertReleased(
            files, "shop,month,prediction,lower,upper", model.Predict(Rows(files)),
            static one => [one.Series, one.Time, one.Prediction, one.Lower, one.Upper]);
    }

    [Fact]
    public void A_recommender_lists_the_released_items()
    {
        using var files = new ReleaseScenario("e6fa931b/recommendation");
        using var model = EdgeRecommender.Open(files.PathOf("model.onnx"), threads: 1);
        var results =
            from row in Rows(files)
            group ($"{row["item"]}", float.Parse($"{row["count"]}", CultureInfo.InvariantCulture)) by row["user"] into history
            from entry in model.RecommendWeighted(history, top: 3).Index()
            select (User: history.Key, Rank: entry.Index + 1, entry.Item.Item, entry.Item.Score);
        AssertReleased(files, "user,item,rank,score", results, static one => [one.User, one.Item, one.Rank, one.Score]);
    }

    [Fact]
    public void A_detector_finds_the_released_boxes()
    {
        using var files = new ReleaseScenario("e6fa931b/detection");
        using var model = EdgeDetector.Open(files.PathOf("model.onnx"), threads: 1);
        using SKBitmap image = SKBitmap.Decode(files.PathOf("new/light.bmp"));
        byte[] pixels = [.. image.Pixels.SelectMany(static pixel => new[] { pixel.Red, pixel.Green, pixel.Blue })];
        AssertReleased(
            files, "path,label,score,x,y,width,height", model.Detect(pixels, image.Height, image.Width),
            static one => ["new/light.bmp", one.Label, one.Score, one.X, one.Y, one.Width, one.Height]);
    }

    [Fact]
    public void A_detector_that_pads_finds_the_released_boxes_in_a_prone_portrait_slice()
    {
        const int Height = 48, Width = 24;
        using var files = new ReleaseScenario("02aeea03/padded-detector");
        using var model = EdgeDetector.Open(files.PathOf("model.onnx"), threads: 1);
        byte[] pixels = File.ReadAllBytes(files.PathOf("new/prone.dcm"))[^(Height * Width)..];
        var prone = new ScanAxes(nextColumn: new(-1, 0, 0), nextRow: new(0, -1, 0), nextSlice: new(0, 0, 1));
        AssertReleased(
            files, "path,label,score,x,y,width,height", model.Detect(pixels, Height, Width, prone),
            static one => ["new/prone.dcm", one.Label, one.Score, one.X, one.Y, one.Width, one.Height]);
    }

    private static IEnumerable<IReadOnlyDictionary<string, object?>> Rows(ReleaseScenario files)
    {
        string[][] lines = [.. File.ReadLines(files.PathOf("new.csv")).Select(static line => line.Split(','))];
        return lines.Skip(1).Select(cells => lines[0].Zip(cells.Cast<object?>()).ToDictionary());
    }

    private static void AssertReleased<T>(ReleaseScenario files, string header, IEnumerable<T> results, Func<T, object?[]> cellsOf)
    {
        IEnumerable<string> lines = results.Select(result =>
            string.Join(',', cellsOf(result).Select(static cell => Convert.ToString(cell, CultureInfo.InvariantCulture))));
        ReleasedFileTests.AssertSamePredictions(files.PathOf("expected/model.onnx.csv"), lines.Prepend(header));
    }
}
