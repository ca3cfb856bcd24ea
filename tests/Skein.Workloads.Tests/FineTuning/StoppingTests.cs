using Skein.TestKit;
using Skein.Training;
using Skein.Training.Adapters;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.FineTuning;

public sealed class StoppingTests : IDisposable
{
    private readonly CharacterModel folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    [Trait("Tier", "Full")]
    public async Task Adapters_learn_an_untrained_end_of_turn_and_the_saved_model_stops_there(bool isTied)
    {
        PretrainedModel model = folder.Create(template: null, isTied);
        string file = folder.Write("a.jsonl", """{"prompt": "q", "completion": "ok"}""");
        var rows = new LanguageData(file) { TestData = file, ChatTemplateFile = folder.Write("own.jinja", CharacterModel.ChatMl) };
        using TrainingData data = await FineTuningWorkload.ForLanguageModel(model, rows, new() { ForLora = true }).LoadAsync();
        Workload workload = data.Fitted!;
        using var scope = NewDisposeScope();
        using var module = workload.CreateModel(model.Folder, seed: 0);
        Lora.Apply(module, workload.ConfigureLora!(new()));
        var trainer = new Trainer(module, static parameters => optim.Adam(parameters, 0.03), workload.Objective) { BatchSize = 1 };
        using (trainer.Strategy) await trainer.FitAsync(data.Train, epochs: 60);
        ModelFolder.Write(folder.PathOf("model"), ModelDescription.Of(workload, model.Folder), module);

        var saved = PretrainedModel.Open(folder.PathOf("model"));
        using var merged = saved.CreateLanguageModel();
        Tensor input = data.Train.Gather([0], CPU).Features, logits = merged.call(input);
        Assert.True(logits.allclose(module.call(input), 1e-4, 1e-4));
        // Three tokens share a row in the base model, so adapters alone reach a third.
        Assert.InRange(logits[0, -1].softmax(0)[CharacterModel.End].item<float>(), 0.8, 1);
        var generator = new TextGenerator(merged, saved.Tokenizer, saved.Context);
        string prompt = ChatTemplate.Of(saved).Render([new("user", "q")], addGenerationPrompt: true);
        Assert.Equal(["ok"], generator.Generate(saved.Tokenizer.Encode(prompt, false), saved.ReadGenerationOptions(), 1));
        Assert.Equal(3, generator.GeneratedTokens);

        Lora.Merge(module);
        Assert.True(logits.allclose(module.call(input), 1e-4, 1e-4));
    }

    // Released checkpoints have no such rows, and must still resume.
    [Theory]
    [InlineData("""{"prompt": "<u>q", "completion": "a<end>\n"}""", false, CharacterModel.End)]
    [InlineData("""{"text": "<u>q<end>"}""", false, CharacterModel.End - 1, CharacterModel.End)]
    [InlineData("""{"instruction": "q", "output": "a"}""", true)]
    public async Task Untrained_tokens_get_trainable_rows_wherever_they_are_learned(string row, bool hasFirstRules, params int[] expected)
    {
        string file = folder.Write("a.jsonl", row);
        FineTuningOptions options = new() { ForLora = true, Rules = new(hasFirstRules ? 1 : 2) };
        using TrainingData data =
            await FineTuningWorkload.ForLanguageModel(folder.Create(), new(file) { TestData = file }, options).LoadAsync();
        Assert.Equal(expected, data.Fitted!.ConfigureLora!(new()).TrainableTokens);
    }

    [Fact]
    public void The_token_that_ends_a_tool_call_is_a_stop_token_too()
    {
        PretrainedModel model = folder.Create(CharacterModel.WithCalls.Replace("<end>", "{{ '</s>' if m.tool_calls else '<end>' }}\n"));
        string file = folder.Write(
            "a.jsonl", """{"messages": [{"role": "user", "content": "q"}, {"role": "assistant", "tool_calls": [{"name": "f"}]}]}""");
        Assert.Equal([model.Tokenizer.EosToken!.Id, CharacterModel.End], PreparedSequences.Whole(model, new(file), null).EndTokens);
    }

    [Fact]
    public async Task An_adapter_is_not_continued_on_another_model_in_the_place_of_its_base()
    {
        string file = folder.Write("a.jsonl", """{"text": "a"}""");
        var rows = new LanguageData(file) { TestData = file };
        await AdaptAsync(folder.Create(), rows, "first");
        rows = rows with { Initial = InitialModel.Open(folder.PathOf("first")) };
        await AdaptAsync(folder.Create(), rows, "second");

        var error = await Assert.ThrowsAsync<InvalidDataException>(() => AdaptAsync(folder.Create(seed: 2), rows, "third"));
        MessageAssert.Names("the base model…has changed…--model", error.Message);

        async Task AdaptAsync(PretrainedModel model, LanguageData source, string name)
        {
            using TrainingData data = await FineTuningWorkload.ForLanguageModel(model, source, new() { ForLora = true }).LoadAsync();
            using var module = data.Fitted!.CreateModel(model.Folder, seed: 0);
            Lora.Apply(module, data.Fitted.ConfigureLora!(new()));
            foreach ((_, LoraAdapter adapter) in Lora.Adapters(module)) nn.init.constant_(adapter.B, 0.1);
            ModelFolder.Write(folder.PathOf(name), ModelDescription.Of(data.Fitted, model.Folder), module);
        }
    }

    [Theory]
    [InlineData("{}", 1)]
    [InlineData("""{"do_sample": false, "temperature": 5}""", 1)]
    [InlineData("""{"do_sample": true, "temperature": 99}""", 50)]
    [InlineData("""{"do_sample": true, "temperature": 99, "top_k": 0}""", 102)]
    [InlineData("""{"do_sample": true, "min_p": 1}""", 1)]
    public void Sampling_follows_the_generation_config(string settings, int reachable)
    {
        PretrainedModel model = folder.Create();
        folder.Write("base/generation_config.json", settings);
        float[] logits = [.. Enumerable.Range(0, 102).Select(static token => token / 100f)];
        GenerationOptions options = model.ReadGenerationOptions();
        Assert.Equal(
            reachable, Enumerable.Range(0, 500).Select(at => TokenSampler.Choose(logits, options, at / 500.0)).Distinct().Count());
    }

    [Theory]
    [InlineData("llama2")]
    [InlineData("gpt2")]
    public void The_streamed_pieces_add_up_to_the_text(string name)
    {
        PretrainedModel model = Expected.Model(name);
        using var module = model.CreateLanguageModel();
        List<string> pieces = [];
        string text = new TextGenerator(module, model.Tokenizer, model.Context) { TextGenerated = pieces.Add }
            .Generate("the fox", new() { Tokens = 40, Temperature = 9 });
        Assert.Equal(text, string.Concat(pieces));
        Assert.InRange(pieces.Count, 20, 40);
    }
}
