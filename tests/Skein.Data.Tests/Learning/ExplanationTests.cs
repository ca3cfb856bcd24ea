using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Tests;

public sealed class ExplanationTests : TableTest
{
    private static readonly PredictionOptions Explained = new() { Explain = true };

    private string Input => Path.Combine(Folder, "in.csv");

    [Theory]
    [InlineData(5, 3)]
    [InlineData(12, 2)]
    public void Contributions_are_the_Shapley_values_of_few_columns_or_of_pairwise_interactions(int columns, int interacting)
    {
        double[] row = [.. Enumerable.Range(0, columns).Select(static column => 1.5 - (0.75 * column))];
        using TablePredictor predictor = Model(columns, new("y"), x => [Score(x)]);

        RowPrediction result = predictor.Predict(TableOf([row]), Explained).Single();

        Assert.Equal(Score([.. row.Select(static _ => 0.5)]), result.ContributionBase!.Value, 1e-6);
        for (int column = 0; column < columns; column++) Assert.Equal(Shapley(column), result.Contributions![$"x{column}"], 1e-5);
        Assert.Equal(0, result.Contributions!["x4"]);

        double Score(double[] x) => Math.Max(x.Take(interacting).Aggregate(static (a, b) => a * b), 0.2) + (x[1] * x[3]) + x.Skip(5).Sum();

        // The definition: a weighted sum over the subsets of the other columns.
        double Shapley(int column) => Enumerable.Range(0, 1 << columns).Where(set => ((set >> column) & 1) == 0).Sum(set =>
            Factorial(int.PopCount(set)) * Factorial(columns - 1 - int.PopCount(set)) / Factorial(columns)
            * (ValueOf(set | (1 << column)) - ValueOf(set)));

        double ValueOf(int set) => Score([.. row.Select((value, column) => ((set >> column) & 1) == 1 ? value : 0.5)]);

        static double Factorial(int n) => n == 0 ? 1 : n * Factorial(n - 1);
    }

    [Fact]
    public void Sampled_contributions_add_up_and_depend_on_no_other_row()
    {
        double[][] rows = RandomRows(40, 20);
        using TablePredictor predictor = Model(20, new("y"), static x => [1e6 * Math.Tanh(x.Skip(1).Sum() - 9)]);

        RowPrediction[] all = [.. predictor.Predict(TableOf(rows), Explained with { Workers = 3 })];

        Assert.Equal(all[17].Contributions, predictor.Predict(TableOf([rows[17]]), Explained).Single().Contributions);
        Assert.All(all, static row => Assert.Equal(row.Value, (float)(row.ContributionBase!.Value + row.Contributions!.Values.Sum())));
        Assert.All(all, static row => Assert.Equal(0, row.Contributions!["x0"]));
    }

    [Theory]
    [InlineData(2, 0, -1)]
    [InlineData(2, 1, 1)]
    [InlineData(3, 1, 1)]
    public void Classes_are_explained_as_the_log_odds_of_the_positive_or_else_the_predicted_one(int classes, int positive, int sign)
    {
        var target = new Target("y") { Labels = [.. "abc".Take(classes).Select(static label => $"{label}")], PositiveClass = positive };
        using TablePredictor predictor = Model(2, target, x => [.. new[] { 0, (10 * x[0]) - x[1], 0 }.Take(classes)]);

        RowPrediction row = predictor.Predict(TableOf([[3, 2.5]]), Explained).Single();

        // Log-odds of 27.5, at which the probability is 1 in float32.
        Assert.Equal((sign * 4.5) - Math.Log(classes - 1), row.ContributionBase!.Value, 1e-5);
        Assert.Equal(sign * 25, row.Contributions!["x0"], 1e-5);
        Assert.Equal(sign * -2, row.Contributions["x1"], 1e-5);
    }

    [Theory]
    [InlineData("category", "smoker", "never", 1)]
    [InlineData("category", "", "never", 6)]
    [InlineData("number", "1", "0", 6)]
    [InlineData("number", "", "7", 1)]
    [InlineData("boolean", "false", "true", 1)]
    [InlineData("datetime", "2024-01-01", "2024-06-01", 1)]
    [InlineData("text", "very urgent", "very calm", 1)]
    [InlineData("sequence", "ACGT", "CCGT", 1)]
    public void Both_values_of_a_deciding_column_contribute(string type, string rare, string common, int others)
    {
        File.WriteAllLines(Input, RandomRows(2000, others)
            .Select((row, at) => $"{(at % 4 == 0 ? rare : common)},{string.Join(',', row)},{at % 97}.5")
            .Prepend($"key,{string.Join(',', "abcdef".Take(others))},y"));
        var task = new TableTask("y") { ColumnTypes = ColumnTypes.ParseOverrides([$"key:{type}"]) };
        var stored = TablePreprocessor.FromJson(new PreparedTable(Table.Open(Input), task).Preprocessor.ToJson());
        File.WriteAllLines(Input, File.ReadAllLines(Input)[..3]);
        // Like a tree, it treats unknown values as it does the rare one.
        using var predictor = new TablePredictor(stored, cells => [.. Enumerable.Range(0, cells[0].Length).Select(row =>
            cells[^1].Format(row) is { } cell && type switch
            {
                "text" => !cell.Contains("urgent"),
                "sequence" => cell[0] != 'A',
                _ => cell == common,
            } ? 0f : 100f)]);

        double[] shares = [.. predictor.Predict(Table.Open(Input), Explained).Select(static row => row.Contributions!["key"])];

        Assert.Equal(100, shares[0] - shares[1], 1e-6);
        // The reference texts are random words, which do not have the shares of the training rows.
        if (type is "text" or "sequence") Assert.InRange(shares[1], -90, -10);
        else Assert.Equal(-25, shares[1], 1e-6);
    }

    [Fact]
    public void A_column_named_base_does_not_replace_the_base()
    {
        string output = Path.Combine(Folder, "out.csv");
        File.WriteAllLines(Input, ["base,id", "5,a"]);
        using var predictor = new TablePredictor(
            new([new NumberEncoder { Name = "base", Center = 2, Spread = 1 }], new("y")),
            static columns => [.. columns[0].Numbers.ToArray().Select(static x => (float)x)]);

        predictor.Predict(Input, output, Explained with { CopyColumns = ["id"] });

        Assert.Equal(["id,prediction,contribution_base,contribution_base_", "a,5,2,3"], File.ReadAllLines(output));
    }

    [Fact]
    public void Importance_for_classes_is_the_increase_in_log_loss_over_all_pairs_of_rows()
    {
        double[][] rows = RandomRows(40, 3);
        Write([.. rows, rows[0]], at => at == rows.Length ? "unseen" : rows[at][2] > 0.5 ? "b" : "a");
        using TablePredictor predictor = Model(3, new("y") { Labels = ["a", "b"] }, static x => [0, Logit(x)]);

        ImportanceReport report = predictor.Explain(Input);

        Assert.Equal(("log_loss", 40), (report.Measure, report.Rows));
        Assert.Equal("x2", report.Columns[0].Name);
        Assert.Contains(new("x1", 0), report.Columns);
        Assert.All(report.Columns, column => Assert.Equal(Increase(column.Name[1] - '0'), column.Importance, 1e-6));

        static double Logit(double[] x) => (8 * x[2]) - 4 + (0.2 * x[0]);

        double Increase(int column) => rows.Average(row => rows.Where(other => other != row).Average(other =>
            Loss(row, [.. row.Select((value, at) => at == column ? other[at] : value)]) - Loss(row, row)));

        static double Loss(double[] row, double[] input) => Math.Log(1 + Math.Exp(row[2] > 0.5 ? -Logit(input) : Logit(input)));
    }

    [Theory]
    [InlineData(true, "rmse")]
    [InlineData(false, "prediction_change")]
    [Trait("Tier", "Full")]
    public void Importance_of_a_large_sorted_table_matches_the_formula_on_any_number_of_workers(bool hasTarget, string measure)
    {
        double[][] rows = [.. RandomRows(25_000, 2).OrderBy(static row => row[1])];
        Write(rows, at => hasTarget ? $"{rows[at][0] + (6 * rows[at][1])}" : "");
        using TablePredictor predictor = Model(2, new("y"), static x => [x[0] + (6 * x[1])]);

        ImportanceReport report = predictor.Explain(Input);

        // Two uniform numbers differ by 1/3 on average, and by a mean square of 1/6.
        double difference = hasTarget ? Math.Sqrt(1 / 6.0) : 1 / 3.0;
        Assert.Equal((measure, 10_000), (report.Measure, report.Rows));
        Assert.Equal(6 * difference, report.Columns[0].Importance, 0.06);
        Assert.Equal(difference, report.Columns[1].Importance, 0.01);
        Assert.Equal(report.Columns, predictor.Explain(Input, new() { Workers = 3 }).Columns);
    }

    [Fact]
    public void Threshold_table_and_calibration_count_the_rows()
    {
        var random = new Random(1);
        (float P, bool IsPositive)[] rows =
            [.. Enumerable.Range(0, 200).Select(row => (row + 0.5f) / 200).Select(p => (p, random.NextDouble() < p * p))];
        var evaluation = new Evaluation(new("y") { Labels = ["yes", "no"], PositiveClass = 0, Threshold = 0.33f });
        foreach ((float p, bool isPositive) in rows) evaluation.Add([p, 1 - p], [isPositive ? 0 : 1]);

        EvaluationCharts charts = EvaluationCharts.Of(evaluation)!;

        Assert.Equal("yes", charts.PositiveLabel);
        Assert.Equal(evaluation.Metrics()["f1"], charts.Thresholds!.Single(static result => result.Threshold == 0.33f).F1, 1e-12);
        Assert.All(charts.Thresholds!, result =>
        {
            double flagged = rows.Count(row => row.P >= result.Threshold);
            double found = rows.Count(row => row.P >= result.Threshold && row.IsPositive);
            Assert.Equal(
                (flagged, found / flagged, found / rows.Count(static row => row.IsPositive)),
                (result.Rows, result.Precision!.Value, result.Recall));
        });
        Assert.Equal(
            rows.Chunk(20).Select(static group =>
                (20L, Math.Round(group.Average(static row => (double)row.P), 4), group.Count(static row => row.IsPositive) / 20.0)),
            charts.Curves[0].Calibration!.Select(static group => (group.Rows, Math.Round(group.Predicted, 4), group.Observed)));
    }

    [Fact]
    public void Residuals_show_errors_that_grow_with_the_prediction()
    {
        var random = new Random(1);
        var evaluation = new Evaluation(new("y")) { Intervals = new(new("y"), 30_000, null) };
        for (int row = 0; row < 30_000; row++) evaluation.Intervals.Add([row], [row], [row * (1 + random.NextDouble())]);

        ResidualCharts charts = ResidualCharts.Of(evaluation)!;

        // A residual is uniform between 0 and the prediction, and the groups cover the late rows too.
        ResidualGroup last = charts.ByPrediction[^1];
        Assert.Equal(0.975, last.Prediction / 30_000, 0.01);
        Assert.Equal(0.1, last.Low / last.Prediction, 0.05);
        Assert.Equal(0.5, last.Median / last.Prediction, 0.06);
        Assert.Equal(0.9, last.High / last.Prediction, 0.05);
        Assert.Equal((0, 10_000), (charts.Histogram.Take(10).Sum(), charts.Histogram.Sum()));
    }

    // Every column has the median 0.5.
    private static TablePredictor Model(int columns, Target target, Func<double[], double[]> outputs) => new(
        new([.. Enumerable.Range(0, columns).Select(static i => new NumberEncoder { Name = $"x{i}", Center = 0.5f, Spread = 1 })], target),
        cells =>
        {
            IEnumerable<double[]> rows = Enumerable.Range(0, cells[0].Length).Select(row => cells.Select(x => x.Numbers[row]).ToArray());
            float[] predictions = [.. rows.SelectMany(outputs).Select(static output => (float)output)];
            target.Decode(predictions);
            return predictions;
        });

    private static double[][] RandomRows(int rows, int columns)
    {
        var random = new Random(rows);
        return [.. Enumerable.Range(0, rows).Select(_ => Enumerable.Range(0, columns).Select(_ => random.NextDouble()).ToArray())];
    }

    private static Table TableOf(double[][] rows) =>
        Table.FromColumns([.. rows[0].Select((_, at) => Column.FromNumbers($"x{at}", Array.ConvertAll(rows, row => row[at])))]);

    private void Write(double[][] rows, Func<int, string> target) => File.WriteAllLines(Input,
    [
        $"{string.Join(',', rows[0].Select(static (_, at) => $"x{at}"))},y",
        .. rows.Select((row, at) => $"{string.Join(',', row)},{target(at)}"),
    ]);
}
