using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Images;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>A program and a named workload get the samples that <c>skein train</c> gets, in each split.</summary>
public sealed class ProgramSplitTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-program-split-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_table_has_the_rows_and_features_of_the_command()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 240).Select(static row => row % 200)
            .Select(static row => $"{row * 37 % 101}.5 kg,{"abc"[row % 3]}{new string(' ', row % 2)},{900_000 + row},{row % 5 / 3}");
        string file = TaskSamples.Lines(folder, "rows.csv", rows.Prepend("weight,kind,serial,y"));

        Workload program = TableWorkload.Create(new PreparedTable(Table.Open(file), new("y") { Seed = 3 }));

        await AssertSameAsync(new() { Workload = file, Target = "y", Model = "mlp", Seed = 3 }, program);
    }

    [Fact]
    public async Task Images_are_held_out_as_by_the_command()
    {
        string images = TaskSamples.Images(folder, 40, "cat", "dog");
        foreach (string image in Directory.GetFiles(Path.Combine(images, "cat")).Order().Take(8)) File.Copy(image, $"{image}.copy.png");

        Workload program = ImageWorkload.Create(new PreparedImages(images, new() { Seed = 3 }));

        await AssertSameAsync(new() { Workload = images, Seed = 3 }, program);
    }

    [Fact]
    public async Task Examples_of_a_fine_tune_are_held_out_as_by_the_command()
    {
        string model = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2");
        string file = TaskSamples.Lines(folder, "answers.jsonl", Enumerable.Range(0, 120)
            .Select(static row => $$"""{"prompt":"is card {{row % 60}} lost?","completion":" the fox {{row}}"}"""));

        Workload program = FineTuningWorkload.ForLanguageModel(PretrainedModel.Open(model), new(file), new() { Context = 32 });

        await AssertSameAsync(new() { Workload = file, Model = model, Context = 32 }, program);
    }

    [Fact]
    public async Task The_named_language_workload_splits_its_text_as_the_command_splits_a_corpus()
    {
        string text = TaskSamples.Lines(folder, "book.txt", Enumerable.Range(0, 2000).Select(static line => $"verse {line} of the book\n"));
        var corpus = new JobSpec { Workload = text, Task = "language-model", Model = "gpt-tiny", Tokenizer = "bytes", Context = 16 };

        using TaskData named = await LoadAsync(corpus with { Workload = "language-model", Task = null, Text = text });
        using TaskData command = await LoadAsync(corpus);

        Assert.Equal(Read(command.Splits!.Test), Read(named.Splits!.Test));
    }

    private static async Task AssertSameAsync(JobSpec job, Workload program)
    {
        using TaskData command = await LoadAsync(job);
        using TrainingData own = await program.LoadAsync(Token);

        Assert.Equal(Read(command.Splits!.Test), Read(own.Test));
        Assert.Equal(Read(command.Splits.Train), Read(own.Train));
    }

    private static async Task<TaskData> LoadAsync(JobSpec job)
    {
        PreparedJob prepared = JobResolver.PrepareData(JobResolver.Validate(job, worldSize: 1));
        await WorkerData.LoadAsync(prepared, Token);
        return prepared.Data;
    }

    private static float[] Read(Dataset<(Tensor Features, Tensor Labels)> split)
    {
        using var scope = NewDisposeScope();
        return [.. split.Gather([.. Enumerable.Range(0, split.Count)], CPU).Features.to(float32).contiguous().data<float>()];
    }
}
