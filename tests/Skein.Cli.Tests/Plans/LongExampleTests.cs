using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.Workloads.Pretrained;

namespace Skein.Cli.Tests;

/// <summary>A fine-tune keeps its examples whole, or is refused with advice that fits the memory.</summary>
[Trait("Tier", "Full")]
public sealed partial class LongExampleTests : IDisposable
{
    private const int Words = 1500;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-long-examples-").FullName;
    private readonly JobSpec job;

    public LongExampleTests()
    {
        string model = Directory.CreateDirectory(Path.Combine(folder, "model")).FullName;
        foreach (string file in Directory.GetFiles(TaskSamples.All["LanguageFineTuningTask"].Job.Model!))
        {
            File.Copy(file, Path.Combine(model, Path.GetFileName(file)));
        }

        string config = Path.Combine(model, PretrainedModel.ConfigFile);
        File.WriteAllText(config, Positions().Replace(File.ReadAllText(config), "\"max_position_embeddings\": 32768"));
        job = new() { Workload = WriteExamples("train.jsonl", promptWords: 5, Words), Model = model, Device = "cuda", Lora = 4 };
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void The_context_holds_the_longest_example_of_any_file()
    {
        // No answer of the training file begins within the usual context.
        JobSpec spec = job with
        {
            Workload = WriteExamples("prompts.jsonl", promptWords: 600, answerWords: 1),
            TestData = WriteExamples("test.jsonl", promptWords: 5, 2 * Words),
        };

        PreparedJob prepared = Planned.Resolve(spec);

        Assert.InRange(prepared.Workload.Footprint!.Tokens, 2 * Words, 32_768);
        Assert.DoesNotContain(prepared.Data.Report, static line => line.Contains("truncated", StringComparison.Ordinal));
    }

    [Fact]
    public void A_stored_context_is_kept() =>
        Assert.Equal(600, Planned.Resolve(job with { Resolved = "example-context=600" }).Workload.Footprint!.Tokens);

    [Theory]
    [InlineData(0.9)]
    [InlineData(0.1)]
    public void A_job_that_exceeds_the_free_memory_is_refused_and_its_advice_fits(double share)
    {
        long free = (long)(share * EstimateOneSample());

        UsageException refusal = Assert.Throws<UsageException>(() => GpuBudget.Check(Split(job, free), free, speaks: false));

        IList<Match> remedies = Remedy().Matches(refusal.Message);
        Assert.Contains(remedies, static remedy => remedy.Value.Contains("--context", StringComparison.Ordinal));
        foreach (string options in remedies.Select(static remedy => remedy.Groups[1].Value))
        {
            string withValues = options.Replace("--activation-checkpointing", "--activation-checkpointing true", StringComparison.Ordinal);
            GpuBudget.Check(Split(job.WithOptions(withValues), free), free, speaks: false);
        }
    }

    [Fact]
    public void Dropout_in_the_adapters_takes_no_more_memory()
    {
        long free = (long)(2 * EstimateOneSample());

        Assert.InRange(Estimate(Split(job with { LoraDropout = 0.05 }, free)), 0, free);
    }

    [Fact]
    public void Data_parallel_workers_send_only_the_adapters()
    {
        PreparedJob prepared = Planned.Resolve(job with { Workers = 2 });
        using JsonDocument config = JsonDocument.Parse(File.ReadAllText(Path.Combine(job.Model!, PretrainedModel.ConfigFile)));
        int width = Read("hidden_size");
        int keys = width * Read("num_key_value_heads") / Read("num_attention_heads");

        long sent = JobProfile.ModelGpu(prepared).ParameterCount;

        // The inputs and outputs of the query, output, key and value projections, and of the MLP's three.
        int sides = (2 * 2 * width) + (2 * (width + keys)) + (3 * (width + Read("intermediate_size")));
        Assert.Equal(4L * sides * Read("num_hidden_layers"), sent);

        int Read(string name) => config.RootElement.GetProperty(name).GetInt32();
    }

    private static double Estimate(PreparedJob split) => split.Workload.EstimateMemory!(WorkerMemory.UseOf(split));

    private static PreparedJob Split(JobSpec spec, long free)
    {
        PreparedJob prepared = Planned.Resolve(spec);
        return JobResolver.Replan(prepared with { LargestMicroBatch = MicroBatchChoice.Choose(prepared, free) });
    }

    private double EstimateOneSample() => Estimate(JobResolver.Replan(Planned.Resolve(job) with { LargestMicroBatch = 1 }));

    private string WriteExamples(string name, int promptWords, int answerWords) => TaskSamples.Lines(folder, name,
        Enumerable.Range(0, 12).Select(row => JsonSerializer.Serialize(new
        {
            prompt = $"{name} {row}{string.Concat(Enumerable.Repeat(" a", promptWords))}",
            completion = string.Concat(Enumerable.Repeat(" a", answerWords)),
        })));

    [GeneratedRegex(@"""max_position_embeddings"": *\d+")]
    private static partial Regex Positions();

    [GeneratedRegex("pass (--[^,]+), which")]
    private static partial Regex Remedy();
}
