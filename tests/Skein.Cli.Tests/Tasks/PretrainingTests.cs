using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.Extensions.AI;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretraining;
using static Skein.Cli.Tests.NewTaskTests;

namespace Skein.Cli.Tests;

/// <summary>Language models from random weights. <see cref="CommonTaskTests"/> covers workers, resuming and retraining.</summary>
[Trait("Tier", "Full")]
public sealed class PretrainingTests : IDisposable
{
    private static readonly string[] Words = "the town lies on a river and has many old houses".Split(' ');

    private readonly string folder = Directory.CreateTempSubdirectory("skein-pretraining-").FullName;

    private string Run => Path.Combine(folder, "run");

    private string Corpus => field ??= WriteText("corpus.txt", lines: 150);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(259)]
    [InlineData(2048)]
    [InlineData(16_384)]
    [InlineData(151_936)]
    public void Every_size_is_met_within_a_quarter(int vocabulary)
    {
        for (long wanted = (32 * vocabulary) + 15_000; wanted < 1e11; wanted += wanted / 7)
        {
            JsonObject fields = LlamaSize.Fit(wanted, vocabulary).ToConfig(context: 64);
            fields["vocab_size"] = vocabulary;
            ModelConfig config = PretrainedModel.CreateUntrained("model", fields, []).Config;

            Assert.InRange(config.CountParameters(), 0.8 * wanted, 1.25 * wanted);
            Assert.Equal((0, 0, 0), (config.Shape.Width % 32, config.Shape.InnerWidth % 32, config.Shape.Heads % 4));
        }
    }

    [Theory]
    [InlineData("", "new-llama")]
    [InlineData("--tokenizer bytes --model-size 1M", "new-llama")]
    [InlineData("--tokenizer bytes", "gpt-tiny")]
    [InlineData("--tokenizer gpt2", "gpt-tiny")]
    [InlineData("--model gpt-small", "gpt-small")]
    [InlineData("", "gpt-tiny", 5)]
    [InlineData("resolved model=gpt-tiny", "gpt-tiny")]
    [InlineData("--lora 2", "gpt-tiny")]
    public void A_built_in_model_remains_for_the_jobs_that_need_one(string options, string model, int? rules = null) =>
        Assert.Equal(model, JobResolver.ValidateToRun(CreateJob(options) with { DataRules = rules }).Model);

    [Theory]
    [InlineData("--model-size big", "--model-size…'big'…20M")]
    [InlineData("--tokens 0", "--tokens…'0'…")]
    [InlineData("--tokens 1M --epochs 2", "--tokens and --epochs…")]
    [InlineData("--tokens 1M --elastic 1:2 --elastic-batch linear", "--tokens and --elastic-batch…")]
    [InlineData("--model-size 2K", "--model-size…2,000…--vocabulary")]
    [InlineData("--model-size 1M --model gpt-tiny", "--model-size does not apply…")]
    [InlineData("--model-size 1M --lora 4", "--lora…random…")]
    [InlineData("--tokenizer missing.json", "…'missing.json'…")]
    [InlineData("--model missing.json", "…missing.json does not exist…")]
    public async Task A_bad_option_is_refused_before_a_file_is_written(string options, string message)
    {
        await InProcess.RefusesAsync(message, ["train", Corpus, "--task", "language-model", "--run-dir", Run, .. options.Split(' ')]);
        Assert.False(Directory.Exists(Run));
    }

    [Fact]
    public async Task Resuming_a_finished_run_from_its_job_file_does_not_train_it_again()
    {
        await TrainAsync(CreateJob("--model-size 40K --tokens 256 --context 16 --batch-size 8"));
        JobSpec recorded = JobSpec.Load(Path.Combine(Run, "job.json"));

        TrainSummary again = await TrainAsync(recorded with { RunDirectory = Run, Resume = true });

        Assert.Equal(2, again.ResumedFromStep);
    }

    [Fact]
    public async Task A_finished_run_is_not_replaced_by_a_resume_with_other_options()
    {
        JobSpec job = CreateJob("--model-size 40K --tokens 256 --context 16 --batch-size 8") with { Resume = true };
        await TrainAsync(job);

        foreach (JobSpec changed in (JobSpec[])[job with { LearningRate = 0.5 }, job with { Tokens = null }, job.With("context", 8)])
        {
            UsageException error = await Assert.ThrowsAsync<UsageException>(() => TrainAsync(changed));
            Assert.Contains("has no step left", error.Message, StringComparison.Ordinal);
        }

        Assert.Equal(2, (await TrainAsync(job with { Seed = 0, Device = "cpu", GradientAccumulation = 2 })).ResumedFromStep);
    }

    [Fact]
    public async Task A_step_limit_beyond_a_spent_budget_is_refused()
    {
        JobSpec job = CreateJob("--model-size 40K --tokens 256 --context 16 --batch-size 8");
        await TrainAsync(job);

        UsageException error = await Assert.ThrowsAsync<UsageException>(() => TrainAsync(job with { MaxSteps = 4, Resume = true }));

        Assert.Contains("cannot extend", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--keep 2", true)]
    [InlineData("--elastic 1:1", true)]
    [InlineData("--elastic 1:1 --keep 2", false)]
    public void A_budget_saves_its_last_step_unless_that_would_block_the_next_run(string options, bool expected)
    {
        ValidatedJob job = JobResolver.Validate(CreateJob($"--model-size 40K --tokens 1280 {options}"));

        Assert.Equal(expected, job.Checkpoints.ToOptions(Run, job).SavesLastStep);
    }

    [Fact]
    public async Task A_budget_sets_the_steps_of_the_plan_and_the_run_and_may_grow()
    {
        JobSpec job = CreateJob("--model-size 40K --tokens 1280 --context 16 --batch-size 8");

        TrainSummary first = await TrainAsync(job);
        TrainSummary same = await TrainAsync(job with { Resume = true });
        TrainSummary longer = await TrainAsync(job with { Tokens = "1920", Resume = true });

        Assert.Equal((10, 10), (new JobPlanner(job).Steps, first.Steps));
        Assert.Equal((10, first.ParameterChecksum), (same.ResumedFromStep, same.ParameterChecksum));
        Assert.Equal((10, 15), (longer.ResumedFromStep, longer.Steps));
        Assert.InRange(first.ParameterCount, 30_000, 50_000);
        await File.AppendAllTextAsync(job.Workload!, string.Concat(Enumerable.Range(0, 200).Select(static day => $"News of day {day}.\n")));
        Assert.Null((await TrainAsync(job with { Tokens = "1920", Resume = true })).ResumedFromStep);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_budget_also_stops_workers_that_read_the_corpus_after_their_start()
    {
        TrainSummary run = await TrainAsync(CreateJob("--model-size 40K --tokens 1280 --context 16 --batch-size 8 --workers 2"));

        Assert.Equal(1280 / 16 / 8, run.Steps);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_run_is_scored_exported_and_continues_any_text()
    {
        string other = WriteText("other.raw", lines: 12);
        string exported = Path.Combine(folder, "exported");
        TrainSummary run = await TrainAsync(CreateJob("--model-size 40K --context 16 --max-steps 8") with { TestData = other });

        await JsonAsync("export", Run, "--format", "huggingface", "--output", exported);
        JsonElement score = await JsonAsync("evaluate", exported, other);
        JsonElement onnx = await JsonAsync("export", Run, "--output", Path.Combine(folder, "model.onnx"));
        JsonElement texts = await JsonAsync("generate", Run, "--prompt", File.ReadAllText(other), "--tokens", "20", "--texts", "2");

        Assert.Equal(run.TestLoss, score.GetProperty("metrics").GetProperty("loss").GetDouble(), 1e-5);
        Assert.Equal(run.TestRows, onnx.GetProperty("rows").GetInt64());
        Assert.NotEqual($"{texts.GetProperty("texts")[0]}", $"{texts.GetProperty("texts")[1]}");
        Assert.Null(PretrainedModel.Open(exported).Tokenizer.ChatTemplate);
        Assert.True(run is { ModelFlopsUtilization: > 0, GuessingLoss: > 0, Workload: "language-model" });
    }

    [Theory]
    [InlineData("qwen3")]
    [InlineData("gemma3")]
    [InlineData("gpt2")]
    public async Task A_configuration_and_a_tokenizer_give_their_model_with_new_weights(string family)
    {
        var original = PretrainedModel.Open(FindFixture(family));
        JobSpec job = CreateJob("--context 16 --max-steps 6") with
        {
            Model = Path.Combine(original.Folder, "config.json"),
            Tokenizer = Path.Combine(original.Folder, "tokenizer.json"),
        };

        TrainSummary run = await TrainAsync(job);

        PretrainedModel saved = PretrainedModel.Find(Run)!;
        using var module = original.CreateLanguageModel();
        Assert.Equal((original.ModelType, module.parameters().Sum(static one => one.numel())), (saved.ModelType, run.ParameterCount));
        Assert.Equal(original.Tokenizer.Encode("the lazy dog"), saved.Tokenizer.Encode("the lazy dog"));
        Assert.Equal(Math.Log(original.Vocabulary), run.LossHistory[0], 1.0);
        Assert.True(run.TestLoss < 0.9 * run.BaselineLoss);
    }

    [Theory]
    [InlineData(null)]
    [InlineData("llama2", Traits = ["Duration", "Long"])]
    public async Task A_run_learns_chats_that_exceed_its_context_and_answers_them(string? tokenizer)
    {
        JobSpec job = CreateJob("--model-size 50K --context 8 --max-steps 10");
        await TrainAsync(job with { Tokenizer = tokenizer is null ? null : FindFixture(tokenizer) });
        string chats = TaskSamples.Lines(folder, "chats.jsonl", Enumerable.Range(0, 80).Select(static row => row % 2 == 0
            ? FormatChat($"{row} the town", "many old houses")
            : FormatChat($"{row} a river", "lies on")));
        string tuned = Path.Combine(folder, "tuned");

        await TrainAsync(new() { Workload = chats, Model = Run, RunDirectory = tuned });

        using IChatClient chat = SkeinChatClient.Load(tuned);
        ChatResponse town = await chat.GetResponseAsync("81 the town", cancellationToken: TestContext.Current.CancellationToken);
        ChatResponse river = await chat.GetResponseAsync("82 a river", cancellationToken: TestContext.Current.CancellationToken);
        Assert.Equal(("many old houses", "lies on", ChatFinishReason.Stop), (town.Text, river.Text, town.FinishReason));
    }

    [Fact]
    public async Task Long_examples_keep_their_answers()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 12).Select(static row => FormatChat($"{row}".PadLeft(80, '7'), "a river"));
        JobSpec job = CreateJob("--model-size 40K --max-steps 1") with { Workload = TaskSamples.Lines(folder, "chats.jsonl", rows) };

        TrainSummary run = await TrainAsync(job);

        Assert.DoesNotContain(run.Notices!, static notice => notice.Text.Contains("truncated", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Test_documents_are_scored_beside_examples_whose_long_prompts_are_answered()
    {
        const string Text = "the old town has a river";
        string row = JsonSerializer.Serialize(new { text = Text, prompt = new string('7', 40), completion = "houses" });
        string mixed = TaskSamples.Lines(folder, "mixed.jsonl", [row]);
        string alone = TaskSamples.Lines(folder, "alone.jsonl", [JsonSerializer.Serialize(new { text = Text })]);
        TrainSummary run = await TrainAsync(CreateJob("--model-size 40K --context 16 --max-steps 1") with { TestData = mixed });

        JsonElement ofText = await JsonAsync("evaluate", Run, alone);
        JsonElement ofAnswers = await JsonAsync("evaluate", Run, mixed, "--generate", "--tokens", "2");

        Assert.Equal(ofText.GetProperty("bits_per_byte").GetDouble(), run.BitsPerByte!.Value, 1e-5);
        Assert.Equal(1, ofAnswers.GetProperty("answers").GetInt32());
    }

    [Fact]
    public void Cached_tokens_depend_on_the_tokenizer_but_not_on_the_size()
    {
        Assert.Equal(Identify("llama2", 50_000), Identify("llama2", 900_000));
        Assert.NotEqual(Identify("llama2", 50_000), Identify("llama3", 50_000));

        static string Identify(string family, int parameters)
        {
            var tokenizer = NewTokenizer.Read(FindFixture(family), notices: []);
            JsonObject config = LlamaSize.Fit(parameters, tokenizer.Vocabulary).ToConfig(context: 64);
            config["vocab_size"] = tokenizer.Vocabulary;
            return SequenceTokenizer.Identify(PretrainedModel.CreateUntrained("model", config, tokenizer.ListFiles()));
        }
    }

    [Fact]
    public void A_tokenizer_without_a_decoder_gets_a_note()
    {
        JsonNode tokenizer = JsonNode.Parse(File.ReadAllText(Path.Combine(FindFixture("llama2"), "tokenizer.json")))!;
        tokenizer["decoder"] = null;
        List<Notice> notices = [];

        _ = NewTokenizer.Read(TaskSamples.Lines(folder, "tokenizer.json", [tokenizer.ToJsonString()]), notices);

        MessageAssert.Names("'decoder'…bits per byte", Assert.Single(notices).Text);
    }

    [Fact]
    public void A_model_that_will_be_divided_holds_no_matrix()
    {
        PreparedJob job = JobResolver.PrepareData(JobResolver.Validate(CreateJob("--model-size 40K --strategy sharded --workers 2")));
        using var data = job.Data;

        using var model = data.CreateModel(job.Model);

        Assert.All(model.parameters().Where(static one => one.dim() == 2), static matrix => Assert.Equal([0, 0], matrix.stride()));
    }

    [Fact]
    public async Task A_folder_without_weights_is_refused_with_its_configuration()
    {
        File.Copy(Path.Combine(FindFixture("llama2"), "config.json"), Path.Combine(folder, "config.json"));

        await InProcess.RefusesAsync("…random weights…--model…config.json", "train", Corpus, "--model", folder, "--run-dir", Run);
    }

    private static string FindFixture(string family) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{family}");

    private static string FormatChat(string question, string answer) =>
        $$"""{"messages": [{"role": "user", "content": "{{question}}"}, {"role": "assistant", "content": "{{answer}}"}]}""";

    private JobSpec CreateJob(string options) => options.Split(' ', StringSplitOptions.RemoveEmptyEntries).Chunk(2).Aggregate(
        new JobSpec { Workload = Corpus, Task = "language-model", RunDirectory = Run },
        static (job, option) => job.With(option[0], option[1]));

    private string WriteText(string name, int lines)
    {
        var random = new Random(lines);
        return TaskSamples.Lines(folder, name, Enumerable.Range(0, lines).Select(_ => string.Join(' ', random.GetItems(Words, 20))));
    }
}
