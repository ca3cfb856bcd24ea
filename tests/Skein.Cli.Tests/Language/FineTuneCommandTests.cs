using System.Text.Json;
using Microsoft.Extensions.AI;
using Skein.TestKit;
using Skein.Workloads.Pretrained;

namespace Skein.Cli.Tests;

/// <summary><c>skein train DATA --model FOLDER</c> in this process.</summary>
public sealed class FineTuneCommandTests : IDisposable
{
    private readonly JobFederation folder = new();

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_classifier_is_cross_validated_on_every_row()
    {
        string data = Labeled();

        JsonElement trained = await JsonAsync(
            "train", data, "--target", "topic", "--model", Model("bert"), "--folds", "2", "--epochs", "1",
            "--run-dir", folder.PathOf("run"));

        Assert.Equal(File.ReadLines(data).Count() - 1, trained.GetProperty("validation").GetProperty("rows").GetInt32());
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    [Trait("Duration", "Long")]
    public async Task A_classifier_learns_with_adapters_and_its_export_carries_its_tokenizer()
    {
        (string data, string run, string onnx) = (Labeled(), folder.PathOf("run"), folder.PathOf("model.onnx"));
        JsonElement trained = await JsonAsync(
            "train", data, "--target", "topic", "--test-data", data, "--model", Model("bert"), "--lora", "4", "--epochs", "40",
            "--learning-rate", "0.02", "--run-dir", run);
        await JsonAsync("export", run, "--output", onnx);

        double accuracy = trained.GetProperty("test_metrics").GetProperty("accuracy").GetDouble();
        Assert.InRange(accuracy, 0.8, 1);
        Assert.Equal(["card", "tea"], PretrainedModel.Open($"{run}/model").Labels);
        Assert.True(File.Exists($"{run}/model/adapter/adapter_model.safetensors"));
        Assert.Equal(accuracy, (await JsonAsync("evaluate", run, data)).GetProperty("metrics").GetProperty("accuracy").GetDouble(), 0.03);

        File.Delete(folder.PathOf("model.tokenizer.json"));
        Assert.Equal(accuracy, (await JsonAsync("evaluate", onnx, data)).GetProperty("metrics").GetProperty("accuracy").GetDouble(), 0.03);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resumed_language_model_equals_an_uninterrupted_one_and_evaluates_to_its_test_loss()
    {
        string data = folder.PathOf("pairs.jsonl"), run = folder.PathOf("run");
        File.WriteAllLines(data, Enumerable.Repeat("""{"prompt": "the lazy", "completion": " dog jumps"}""", 18));
        string[] train = ["train", data, "--model", Model("llama2"), "--epochs", "20", "--learning-rate", "0.03", "--run-dir"];
        JsonElement expected = await JsonAsync([.. train, folder.PathOf("whole")]);
        await JsonAsync([.. train, run, "--checkpoint-every", "7", "--max-steps", "7"]);
        JsonElement resumed = await JsonAsync([.. train, run, "--resume"]);

        Assert.Equal(expected.GetProperty("parameter_checksum").GetString(), resumed.GetProperty("parameter_checksum").GetString());
        Assert.Equal("language-model", resumed.GetProperty("task").GetString());
        JsonElement metrics = (await JsonAsync("evaluate", run, data)).GetProperty("metrics");
        Assert.Equal(resumed.GetProperty("test_loss").GetDouble(), metrics.GetProperty("loss").GetDouble(), 1e-5);
        await InProcess.RefusesAsync("the run would overwrite…", ["train", data, "--model", run, "--run-dir", run]);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("llama2", "--lora-trainable", "norm")]
    [InlineData("gpt2", "--lora-targets", "key,value,c_fc")]
    public async Task An_adapter_continues_on_its_base_model_with_its_template(string model, params string[] options)
    {
        (string data, string template) = (folder.PathOf("chats.json"), folder.PathOf("own.jinja"));
        (string run, string next) = (folder.PathOf("run"), folder.PathOf("next"));
        File.WriteAllText(data, """[{"instruction": "the lazy", "output": " dog jumps"}, {"instruction": "the", "output": " fox"}]""");
        File.WriteAllText(
            template, "{% for m in messages %}{{ m.content }}{% if m.role == 'assistant' %}{{ eos_token }}{% endif %}{% endfor %}");
        string[] train = ["train", data, "--test-data", data];
        double before = await LossAsync(Model(model), data, "--chat-template", template);
        JsonElement first = await JsonAsync(
        [
            .. train, "--model", Model(model), "--chat-template", template, "--lora", "2", .. options, "--epochs", "9", "--packing",
            "--learning-rate", "0.03", "--run-dir", run,
        ]);
        JsonElement second = await JsonAsync([.. train, "--init-from", run, "--learning-rate", "1e-12", "--run-dir", next]);

        double loss = first.GetProperty("test_loss").GetDouble();
        Assert.InRange(loss, 0, before - 0.05);
        Assert.Equal(loss, second.GetProperty("test_loss").GetDouble(), 1e-5);
        Assert.Equal(loss, await LossAsync(next, data), 1e-5);
        Assert.Equal(File.ReadAllText(template), File.ReadAllText($"{next}/model/chat_template.jinja"));
        Assert.Equal(
            File.ReadAllText($"{run}/model/adapter/adapter_config.json"), File.ReadAllText($"{next}/model/adapter/adapter_config.json"));

        static async Task<double> LossAsync(params string[] arguments) =>
            (await JsonAsync(["evaluate", .. arguments])).GetProperty("metrics").GetProperty("loss").GetDouble();
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(null)]
    [InlineData(4)]
    public async Task A_model_that_learned_instructions_answers_a_bare_one(int? rules)
    {
        (string data, string run) = (folder.PathOf("rows.jsonl"), folder.PathOf("run"));
        File.WriteAllText(data, """{"instruction": "the lazy", "output": "dog jumps"}""");
        var job = new JobSpec { Workload = data, TestData = data, Model = Model("llama2"), Epochs = 40, LearningRate = 0.03 };
        await NewTaskTests.TrainAsync(job with { DataRules = rules, RunDirectory = run });

        Assert.Equal("dog jumps", await AnswerAsync(run, "the lazy"));
        Assert.Equal("dog jumps", await AnswerAsync(run, "the lazy", "--chat"));
        Assert.Equal("dog jumps", await AnswerAsync(run, "### Instruction:\nthe lazy\n\n### Response:\n"));
        Assert.NotEqual("dog jumps", await AnswerAsync(run, "the lazy", "--chat", "false"));

        File.WriteAllText(folder.PathOf("prompts.csv"), "prompt\nthe lazy");
        await JsonAsync("predict", run, folder.PathOf("prompts.csv"), "--output", folder.PathOf("answers.csv"));
        Assert.Equal(["prediction", "dog jumps"], File.ReadLines(folder.PathOf("answers.csv")));
        using var chat = Workloads.SkeinChatClient.Load(run);
        ChatResponse response = await chat.GetResponseAsync("the lazy", new() { Temperature = 0 }, TestContext.Current.CancellationToken);
        Assert.Equal("dog jumps", response.Text);

        static async Task<string?> AnswerAsync(string model, params string[] prompt) =>
            (await JsonAsync(["generate", model, "--tokens", "20", "--temperature", "0", "--prompt", .. prompt]))
                .GetProperty("text").GetString();
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task Alpacas_template_is_in_the_adapter_the_export_and_the_retrained_model()
    {
        (string data, string run, string next) = (folder.PathOf("rows.jsonl"), folder.PathOf("run"), folder.PathOf("next"));
        File.WriteAllText(data, """{"instruction": "the lazy", "output": "dog jumps"}""");
        string[] train = ["train", data, "--test-data", data, "--max-steps", "1"];
        await JsonAsync([.. train, "--model", Model("llama2"), "--lora", "2", "--run-dir", run]);
        await JsonAsync([.. train, "--init-from", run, "--run-dir", next]);
        await JsonAsync("export", run, "--format", "huggingface", "--output", folder.PathOf("merged"));
        await JsonAsync("export", run, "--format", "peft", "--output", folder.PathOf("adapter"));

        string template = File.ReadAllText($"{run}/model/chat_template.jinja");
        Assert.Contains("### Instruction:", template);
        Assert.All(
            ["next/model", "next/model/adapter", "merged", "adapter"],
            name => Assert.Equal(template, File.ReadAllText(folder.PathOf($"{name}/chat_template.jinja"))));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Test_texts_with_unknown_labels_count_as_wrong()
    {
        // Whatever it predicts for this text is right in one row of five.
        string test = folder.PathOf("later.csv"), run = folder.PathOf("run");
        File.WriteAllLines(test, ["question,topic", "the dog,card", "the dog,rain", "the dog,tea", "the dog,rain", "the dog,fox"]);

        JsonElement trained = await JsonAsync(
            "train", Labeled(), "--target", "topic", "--test-data", test, "--model", Model("bert"), "--max-steps", "1", "--run-dir", run);

        Assert.Equal(5, trained.GetProperty("test_rows").GetInt32());
        Assert.Equal(0.2, trained.GetProperty("test_metrics").GetProperty("accuracy").GetDouble(), 1e-6);
    }

    [Theory]
    [InlineData("new-llama")]
    [InlineData("gpt-tiny")]
    public Task A_table_without_a_text_column_is_not_learned_with_its_markup(string model)
    {
        string data = folder.PathOf("songs.jsonl");
        File.WriteAllLines(data, Enumerable.Repeat("""{"lyrics": "la la la"}""", 400));
        return InProcess.RefusesAsync(
            "…'text'….txt…", ["train", data, "--task", "language-model", "--model", model, "--run-dir", folder.PathOf("run")]);
    }

    [Fact]
    public async Task A_classifier_from_elsewhere_is_evaluated_on_the_column_with_its_labels()
    {
        // Whatever it predicts for this text is right in one row of three.
        File.WriteAllLines(folder.PathOf("a.csv"), ["n,kind,body", "1,other,the fox", "2,card,the fox", "0,payment,the fox"]);
        (_, string[] output, string[] errors) = await InProcess.RunAsync(["evaluate", Model("bert"), folder.PathOf("a.csv"), "--json"]);
        Assert.Contains("note: predicting 'kind' from 'body'", errors);
        Assert.Equal(1 / 3.0, JsonElement.Parse(output[^1]).GetProperty("metrics").GetProperty("accuracy").GetDouble(), 1e-6);
    }

    [Fact]
    public async Task Inspecting_marks_the_learned_tokens()
    {
        string data = folder.PathOf("pairs.jsonl");
        File.WriteAllText(data, """{"prompt": "the", "completion": " the"}""");
        (_, string[] output, _) = await InProcess.RunAsync(["data", "inspect", data, "--model", Model("llama2")]);
        Assert.Equal(["example 1: 4 tokens, 2 learned", "  given    <s> \u2581the", "  learned  \u2581the </s>"], output);
    }

    [Fact]
    public async Task A_system_message_precedes_the_prompt()
    {
        // This template joins the messages.
        string[] generate = ["generate", Model("qwen2"), "--tokens", "9", "--prompt"];
        (_, string[] streamed, _) = await InProcess.RunAsync([.. generate, " dog", "--system", "the lazy"]);
        Assert.Equal((await JsonAsync([.. generate, "the lazy dog"])).GetProperty("text").GetString(), string.Join('\n', streamed));
        (_, _, string[] notices) = await InProcess.RunAsync([.. generate, " dog", "--system", "the", "--chat", "false"]);
        MessageAssert.Names("--chat false…--system", Assert.Single(notices));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_model_that_learned_conversations_needs_the_chat_flag_only_if_an_earlier_release_trained_it()
    {
        (string data, string run) = (folder.PathOf("rows.jsonl"), folder.PathOf("run"));
        File.WriteAllText(data, """{"messages": [{"role": "user", "content": "the"}, {"role": "assistant", "content": " dog"}]}""");
        await JsonAsync("train", data, "--test-data", data, "--model", Model("qwen2"), "--max-steps", "1", "--run-dir", run);
        string[] generate = ["generate", run, "--tokens", "1", "--prompt", "the"];

        Assert.Empty((await InProcess.RunAsync(generate)).Errors);

        string description = Path.Combine(run, "model", "model.json");
        File.WriteAllText(description, File.ReadAllText(description).Replace("saved_chat_template", "unknown"));
        MessageAssert.Names("conversations…--chat", Assert.Single((await InProcess.RunAsync(generate)).Errors));
        Assert.Empty((await InProcess.RunAsync([.. generate, "--chat"])).Errors);
    }

    [Theory]
    [InlineData("bert", "", "pass --target…")]
    [InlineData("bert", "--target topic --task language-model", "--task language-model does not apply…")]
    [InlineData("bert", "--target topic --context 65", "the context length is 65…from 2 to 64")]
    [InlineData("gpt2", "--target topic", "--target does not apply…BERT model")]
    [InlineData("gpt2", "", "…'prompt' and 'completion'…'question', 'topic'…")]
    [InlineData("absent", "", "…does not exist…")]
    public async Task A_job_that_does_not_fit_its_model_is_refused(string model, string options, string message)
    {
        string[] train = ["train", Labeled(), "--model", Model(model), "--run-dir", folder.PathOf("run")];
        await InProcess.RefusesAsync(message, [.. train, .. options.Split(' ', StringSplitOptions.RemoveEmptyEntries)]);
        Assert.False(Directory.Exists(folder.PathOf("run")));
    }

    private static string Model(string name) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{name}");

    private static async Task<JsonElement> JsonAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return JsonElement.Parse(output[^1]);
    }

    private string Labeled()
    {
        string[] card = ["the card is lost", "is the card late", "card", "the user lost the card"];
        string[] tea = ["the fox serves tea", "tea", "tea in the rain", "a dog asks the assistant in the rain"];
        File.WriteAllLines(folder.PathOf("texts.csv"),
            ["question,topic", .. Enumerable.Range(0, 20).SelectMany(row => new[] { $"{card[row % 4]},card", $"{tea[row % 4]},tea" })]);
        return folder.PathOf("texts.csv");
    }
}
