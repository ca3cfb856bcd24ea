using Skein.Collectives;
using Skein.Data.Storage;
using Skein.Jobs.Settings;
using Skein.TestKit;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Cli.Tests.Trees;

/// <summary>A generated table in a folder of its own, and trees that are fitted to it by ranks in this process.</summary>
internal sealed class TreeTable : IDisposable
{
    /// <summary>The columns that LightGBM's Python package reads as Skein does.</summary>
    public const string Plain = "amount,city,flag,level,twice";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-trees-").FullName;

    public string Run => PathOf("run");

    public string PathOf(string name) => Path.Combine(folder, name);

    /// <summary>Writes a table that is sorted by its target <c>y</c>, and returns its path.</summary>
    /// <param name="classes">The number of classes; 0 for regression.</param>
    /// <param name="rows">The number of rows.</param>
    /// <param name="columns">The input columns to write.</param>
    /// <param name="seed">Selects the values.</param>
    public string Write(int classes, int rows = 600, string columns = $"{Plain},note,when", int seed = 1)
    {
        var random = new Random(seed);
        string[] words = ["red", "green", "blue", "late", "again", "never", "paid", "open", "closed", "urgent"];
        var all = Enumerable.Range(0, rows).Select(_ =>
        {
            (double amount, int level, int city, int hour) = (random.NextDouble(), random.Next(7) - 3, random.Next(9), random.Next(2000));
            (bool flag, bool isMissing, string[] note) = (random.Next(2) == 0, random.Next(8) == 0, random.GetItems(words, 6));
            Dictionary<string, string> cells = new()
            {
                ["amount"] = isMissing ? "" : $"{amount * 1000:R}",
                ["level"] = $"{level}.5",
                // Its splits tie with those of the level.
                ["twice"] = $"{level * 2}.5",
                ["city"] = city == 8 ? "" : $"city {city}",
                ["flag"] = random.Next(10) == 0 ? "" : flag ? "true" : "false",
                ["note"] = string.Join(' ', note),
                ["when"] = $"{new DateTime(2024, 1, 1).AddHours(hour):s}",
            };
            double y = (isMissing ? 3 : 2 * amount) + (level * 0.3) + (city % 3) + (flag ? 1 : 0) + (note.Contains("urgent") ? 1 : 0)
                + (hour % 24 < 12 ? 1 : 0) + random.NextDouble() + 1;
            return (Cells: string.Join(',', columns.Split(',').Select(name => cells[name])), Y: y);
        }).OrderBy(static row => row.Y);
        return TaskSamples.Lines(folder, $"table-{seed}.csv", all
            .Select((row, index) => $"{row.Cells},{(classes == 0 ? $"{row.Y:R}" : $"c{index * classes / rows}")}")
            .Prepend($"{columns},y"));
    }

    public static JobSpec Job(string data, params string[] options) =>
        new() { Workload = data, Target = "y", Model = "trees", Trees = 25, TreeOptions = options };

    public static async Task<TaskData> LoadAsync(JobSpec job)
    {
        TaskData data = new TreeTask().Prepare(job.ToTaskOptions(ReadingGroup.Alone));
        await data.LoadAsync(TestContext.Current.CancellationToken);
        return data;
    }

    /// <summary>Starts a rank's learner on a new model, which the caller disposes.</summary>
    public static ILearner Start(JobSpec job, TaskData data, ProcessGroup group, byte[]? saved, out TreeModel model) =>
        data.Task.Fit(new(data, model = (TreeModel)data.CreateModel("trees"), group, saved, default) { Options = job.ToTaskOptions() });

    /// <summary>Takes steps on some ranks, and returns the content of <c>trees.txt</c> and the state to resume from.</summary>
    public static (string Text, byte[] Saved) Fit(JobSpec job, TaskData data, int ranks, byte[]? saved = null, int steps = int.MaxValue)
    {
        var results = new (string Text, byte[] Saved)[ranks];
        Ranks.Run(ranks, TransportKind.InProcess, group =>
        {
            using ILearner learner = Start(job, data, group, saved, out TreeModel model);
            using (model)
            {
                for (int step = 0; step < steps && !learner.IsFinished; step++) learner.Step();
                results[group.Rank] = (string.Concat(model.Format()), learner.Save());
            }
        });
        Assert.Single(results.Select(static result => result.Text).Distinct());
        return results[0];
    }

    /// <summary>Returns the last column of the predictions: the number, or the probability of the last class.</summary>
    public async Task<double[]> PredictAsync(string model, string data)
    {
        await NewTaskTests.JsonAsync("predict", model, data, "--output", PathOf("predictions.csv"));
        return [.. File.ReadLines(PathOf("predictions.csv")).Skip(1).Select(static line => double.Parse(line.Split(',')[^1]))];
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);
}
