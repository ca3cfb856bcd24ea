using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Tests;

public sealed class PredictorTests : TableTest
{
    private static readonly ColumnEncoder[] Columns = [new NumberEncoder { Name = "x", Center = 0, Spread = 1 }];

    private string Input => Path.Combine(Folder, "in.csv");

    private string Output => Path.Combine(Folder, "out.csv");

    [Fact]
    public void Rows_stay_in_input_order_on_several_workers()
    {
        File.WriteAllLines(Input, ["X,key", .. Enumerable.Range(0, 9000).Select(static row => $"{row},k{row}")]);
        using var predictor = new TablePredictor(
            new(Columns, new("y")), static columns => [.. columns[0].Numbers.ToArray().Select(static x => (float)x + 0.5f)]);

        predictor.Predict(Input, Output, new PredictionOptions { Workers = 4, CopyColumns = ["key"] });

        Assert.Equal(["key,prediction", .. Enumerable.Range(0, 9000).Select(static row => $"k{row},{row}.5")], File.ReadAllLines(Output));
    }

    [Fact]
    public void Labels_are_written_as_trained_and_read_in_other_spellings()
    {
        File.WriteAllLines(Input, ["y,x", "1.0,0.9", "-1,0.25", "7,0.25", "1,0.25"]);
        using TablePredictor predictor = Classifier();

        predictor.Predict(Input, Output);
        Evaluation evaluation = predictor.Evaluate(Input);

        Assert.Equal(["prediction,probability_-1,probability_1", "1,0.100000024,0.9", "-1,0.75,0.25"], File.ReadAllLines(Output)[..3]);
        Assert.Equal((4, 0.5, 1), (evaluation.Rows, evaluation.Metrics()["accuracy"], evaluation.RowsWithUnknownLabel));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_late_bad_row_leaves_the_earlier_output()
    {
        File.WriteAllLines(Input, ["x,z", .. Enumerable.Repeat("0.5,a", 100_000), "oops,a"]);
        File.WriteAllText(Output, "earlier");
        using TablePredictor predictor = Classifier();

        Assert.Contains("100002", Assert.Throws<InvalidDataException>(() => predictor.Predict(Input, Output)).Message);

        Assert.Equal("earlier", File.ReadAllText(Output));
        Assert.Equal(2, Directory.GetFiles(Folder).Length);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void The_input_is_never_overwritten_even_through_a_link()
    {
        File.WriteAllLines(Input, ["x,z", "0.5,a"]);
        string link = Directory.CreateSymbolicLink(Path.Combine(Folder, "link"), Folder).FullName;
        using TablePredictor predictor = Classifier();

        Assert.Throws<ArgumentException>(() => predictor.Predict(Input, Path.Combine(link, "in.csv")));

        Assert.Equal(["x,z", "0.5,a"], File.ReadAllLines(Input));
    }

    [Fact]
    [Trait("Kind", "System")]
    public void The_input_is_never_overwritten_under_a_name_that_differs_in_case()
    {
        File.WriteAllLines(Input, ["x,z", "0.5,a"]);
        string output = Path.Combine(Folder, "IN.csv");
        using TablePredictor predictor = Classifier();

        if (File.Exists(output)) Assert.Throws<ArgumentException>(() => predictor.Predict(Input, output));
        else Assert.Equal(1, predictor.Predict(Input, output));

        Assert.Equal(["x,z", "0.5,a"], File.ReadAllLines(Input));
    }

    // The input is the probability of the second class.
    private static TablePredictor Classifier() => new(
        new(Columns, new("y") { Labels = ["-1", "1"] }),
        static columns => [.. columns[0].Numbers.ToArray().SelectMany(static x => (float[])[1 - (float)x, (float)x])]);
}
