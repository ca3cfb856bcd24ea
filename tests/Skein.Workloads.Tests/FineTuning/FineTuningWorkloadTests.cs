using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing;
using Skein.Data.Tables.Inference;
using Skein.Data.Texts;
using Skein.TestKit;
using Skein.Training;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Texts;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.FineTuning;

public sealed class FineTuningWorkloadTests : IDisposable
{
    private const string Good = """{"messages": [{"role": "user", "content": "the fox"}, {"role": "assistant", "content": "jumps"}]}""";

    private readonly string root = Directory.CreateTempSubdirectory("skein-fine-tuning-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [InlineData("chat")]
    [InlineData("completion")]
    public async Task The_first_batch_has_the_tokens_and_the_loss_of_transformers(string kind)
    {
        string file = kind == "chat"
            ? Write("a.jsonl", Expected.Field("chats").EnumerateArray().Take(2).Select(static chat => $$"""{"messages": {{chat}}}"""))
            : Write("a.jsonl", Expected.Field("completions").EnumerateArray().Select(static row => $"{row}"));
        PretrainedModel model = kind == "chat" ? ChatModel() : Expected.Model("qwen3");
        Workload workload = FineTuningWorkload.ForLanguageModel(model, new(file) { TestData = file });
        using TrainingData data = await workload.LoadAsync();
        using var scope = NewDisposeScope();
        using var module = workload.CreateModel(model.Folder, seed: 0);

        long[][] ids = Expected.Field(kind, "ids").Deserialize<long[][]>()!;
        (Tensor features, Tensor labels) = data.Train.Gather([.. ids.Select(static (_, row) => (long)row)], CPU);
        Assert.Equal(ids.Max(static row => row.Length) - 1, features.shape[1]);
        Assert.All(ids.Index(), row => Assert.Equal(row.Item[..^1], features[row.Index].data<long>().Take(row.Item.Length - 1)));
        Assert.Equal(Expected.Field(kind, "tokens").GetInt64(), labels.ne(-100).sum().item<long>());
        Assert.Equal(Expected.Field(kind, "loss").GetDouble(), workload.Loss(module.call(features), labels).item<float>(), 1e-5);
    }

    [Fact]
    public async Task A_classifier_truncates_and_pads_like_transformers()
    {
        string[] rows = [.. Expected.Field("texts").EnumerateArray().Select(static row => $"{row}")];
        var task = new TableTask("label") { IsClassification = true, TestData = Table.Open(Write("test.jsonl", rows)) };
        PretrainedModel model = Expected.Model("bert");
        Workload workload = FineTuningWorkload.ForTexts(
            model, () => ReadTexts(Table.Open(Write("train.jsonl", [.. rows, .. rows])), task), new() { Context = 8 });
        using TrainingData data = await workload.LoadAsync();
        using var scope = NewDisposeScope();
        using var module = data.Fitted!.CreateModel(model.Folder, seed: 0);
        module.eval();

        (Tensor features, Tensor labels) = data.Test.Gather([0, 1, 2, 3], CPU);
        Assert.Equal(Expected.Field("classifier").GetDouble(), workload.Loss(module.call(features), labels).item<float>(), 1e-5);
        Assert.StartsWith("warning: 3 texts are truncated", workload.InspectData!().Report[^1]);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Two_ranks_with_micro_batches_have_the_losses_of_one_process()
    {
        string file = Write("a.jsonl", Enumerable.Range(0, 80).Select(static row => JsonSerializer.Serialize(new
        {
            prompt = string.Concat(Enumerable.Repeat("the fox ", 1 + (row % 3))),
            completion = string.Concat(Enumerable.Repeat(row % 2 == 0 ? "jumps " : "is late ", 1 + (row % 7))),
        })));
        PretrainedModel model = Expected.Model("qwen3");
        Workload workload = FineTuningWorkload.ForLanguageModel(model, new(file));
        using TrainingData data = await workload.LoadAsync();
        nn.Module<Tensor, Tensor>[] modules = [.. Enumerable.Range(0, 3).Select(_ => workload.CreateModel(model.Folder, seed: 0))];

        float[] alone = Train(modules[2], new SingleProcess(), accumulation: 1);
        Assert.True(alone[^1] < alone[0]);
        Ranks.Run(2, TransportKind.Tcp, group => Assert.Equal(
            alone, Train(modules[group.Rank], new DataParallel(group), accumulation: 2), static (a, b) => Math.Abs(a - b) <= 1e-4 * a));

        float[] Train(nn.Module<Tensor, Tensor> module, Strategy strategy, int accumulation)
        {
            using (module)
            using (strategy)
            {
                List<float> losses = [];
                var trainer = new Trainer(module, static parameters => optim.SGD(parameters, 0.05), workload.Objective)
                {
                    Strategy = strategy,
                    BatchSize = 8,
                    GradientAccumulation = accumulation,
                    MaxGradientNorm = 1,
                    StepCompleted = step => losses.Add((float)step.Loss),
                };
                trainer.FitAsync(data.Train, epochs: 2).Block();
                return [.. losses];
            }
        }
    }

    [Fact]
    public async Task Every_token_of_a_text_but_the_first_of_each_split_is_predicted_once()
    {
        string text = string.Concat(Enumerable.Repeat("the quick brown fox jumps over the lazy dog.\n", 9));
        PretrainedModel model = Expected.Model("llama2");
        // These rules hold out the end, so the tokens of each side are known.
        var options = new FineTuningOptions { Context = 10, Rules = DataRuleSet.OfPrograms };
        using TrainingData data = await FineTuningWorkload.ForLanguageModel(model, new(Write("a.txt", [text[..^1]])), options).LoadAsync();
        using var scope = NewDisposeScope();
        long[] tokens = [.. model.Tokenizer.Encode(text[..^1] + Environment.NewLine).Select(static id => (long)id)];
        int test = tokens.Length / 10;
        Assert.Equal([tokens[1..^test], tokens[^(test - 1)..]], new[] { data.Train, data.Test }.Select(static split =>
            split.Gather([.. Enumerable.Range(0, split.Count).Select(static row => (long)row)], CPU).Labels.data<long>()
                .Where(static label => label >= 0).ToArray()));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Truncated_examples_are_counted_and_those_without_an_answer_left_out()
    {
        string many = string.Concat(Enumerable.Repeat("the fox ", 20));
        string file = Write("a.csv", ["prompt,completion", "the, fox", "a, dog", $"the,{many}", $"{many},jumps"]);
        IReadOnlyList<string> report =
            FineTuningWorkload.ForLanguageModel(Expected.Model("qwen3"), new(file), new() { Context = 12 }).InspectData!().Report;
        Assert.Contains("2 training and 1 held-out", report[0]);
        Assert.Matches("(?m)^warning: 2 of 4 examples .* 12 tokens .* 1 are left out", string.Join('\n', report));
    }

    [Theory]
    [InlineData("""{"messages": [{"role": "user", "content": "a"}""", "not a JSON object")]
    [InlineData("""{"other": 1}""", "'messages' is missing")]
    [InlineData("""{"messages": "hello"}""", "not a list of messages")]
    [InlineData("""{"messages": [{"role": "user", "content": "a"}]}""", "no assistant message")]
    [InlineData("""{"messages": [{"role": "user", "content": "a"}, {"role": "cat", "content": "b"}]}""", "the role 'cat'")]
    [InlineData("""{"messages": [{"role": "user", "content": "a"}, {"role": "assistant"}]}""", "message 2 has no string 'content'")]
    [InlineData("""{"messages": [{"role": "assistant", "content": "", "tool_calls": [{}]}]}""", "'tool_calls'")]
    [InlineData("""{"messages": [{"from": "gpt", "value": "a"}, {"from": "gpt", "value": "b"}]}""", "Roles must alternate")]
    [Trait("Tier", "Full")]
    public void A_bad_line_is_named_or_skipped(string line, string problem)
    {
        (PretrainedModel model, LanguageData data) = (ChatModel(), new(Write("a.jsonl", [Good, "", line, Good])));
        string message = Assert.Throws<InvalidDataException>(FineTuningWorkload.ForLanguageModel(model, data).InspectData!).Message;
        Assert.Contains("a.jsonl, line 3", message);
        Assert.Contains(problem, message);
        Workload skipping = FineTuningWorkload.ForLanguageModel(model, data with { Table = new() { SkipBadRows = true } });
        string report = string.Join('\n', skipping.InspectData!().Report);
        Assert.Contains("\nnote: skipped 1 bad row", report);
        Assert.Contains("\nwarning: 1 of 1 held-out example has a copy", report);
    }

    [Theory]
    [InlineData("qwen3", "q_proj", "attention.query")]
    [InlineData("gpt2", "c_attn", "attention.query", "attention.key", "attention.value")]
    public void Adapter_targets_may_have_the_names_of_peft(string name, string target, params string[] expected)
    {
        PretrainedModel model = Expected.Model(name);
        Workload workload = FineTuningWorkload.ForLanguageModel(model, new("unread.txt"));
        using var module = workload.CreateModel(model.Folder, seed: 0);
        Lora.Apply(module, workload.ConfigureLora!(new() { Targets = [target] }));
        Assert.Equal(expected.Order(), Lora.Adapters(module).Select(static entry => entry.Layer.Split('.', 3)[2]).Distinct().Order());
    }

    [Theory]
    [InlineData("other", "card", "payment")]
    [InlineData("Card", "zebra")]
    public void The_rows_of_a_head_stay_with_their_labels(params string[] labels)
    {
        PretrainedModel model = Expected.Model("bert");
        using var scope = NewDisposeScope();
        using var stored = model.CreateClassifier(model.Labels.Count);
        using var arranged = ClassifierHead.For(model, new("topic") { Labels = labels }, _ => model.CreateClassifier(labels.Length));
        Tensor ids = tensor(new long[,] { { 2, 7, 9, 3 } });
        var expected = model.Labels.Zip(stored.call(ids).data<float>()).ToDictionary(StringComparer.OrdinalIgnoreCase);
        Assert.All(
            labels.Zip(arranged.call(ids).data<float>()), one => Assert.Equal(expected.GetValueOrDefault(one.First), one.Second, 1e-6));
        Assert.Equal(labels.Contains("zebra"), HeadLabels.Notes(model, labels).Any());
    }

    [Fact]
    public void The_tokenizer_classes_give_the_ids_of_transformers()
    {
        foreach ((int index, JsonElement expected) in Expected.Field("tokenizers").EnumerateArray().Index())
        {
            string folder = Copy($"{expected.GetProperty("model")}", $"case{index}");
            Pretrained.Fixtures.Edit(folder, "tokenizer.json", expected.GetProperty("steps").GetRawText());
            File.WriteAllText(Path.Combine(folder, "tokenizer_config.json"), expected.GetProperty("config").GetRawText());
            PretrainedTokenizer tokenizer = PretrainedModel.Open(folder).Tokenizer;
            Assert.Equal(expected.GetProperty("ids").Deserialize<int[]>(), tokenizer.Encode($"{expected.GetProperty("text")}"));
            Assert.Null(tokenizer.Difference);
        }
    }

    [Fact]
    public void A_tokenizer_class_that_would_change_the_file_is_named()
    {
        string folder = Copy("bert", "cased");
        Pretrained.Fixtures.Edit(folder, "tokenizer_config.json", """{"do_lower_case": false}""");
        Assert.Contains("BertTokenizer", PretrainedModel.Open(folder).Tokenizer.Difference);
    }

    [Fact]
    public void The_text_column_is_inferred_or_named()
    {
        string[] rows =
            [.. "abcdefgh".Select(static (name, row) => $"{row},is card {name} lost or late,the user {name} asks again,{row % 2}")];
        Table table = Table.Open(Write("a.csv", ["id,subject,body,label", .. rows]));
        var task = new TableTask("label");
        Assert.Contains("--column", Assert.Throws<InvalidDataException>(() => ReadTexts(table, task)).Message);
        Assert.Equal("body", ReadTexts(table, task with { Ignore = ["subject"] }).Table.Column);
        TableTask declared = task with { ColumnTypes = ColumnTypes.ParseOverrides(["Subject:text"]) };
        Assert.Equal("subject", ReadTexts(table, declared).Table.Column);
    }

    [Fact]
    public void The_order_of_an_epoch_is_a_permutation_with_little_padding()
    {
        long[] order = new long[3000], next = new long[3000];
        LengthGroups.Shuffle(order.Length, static sample => sample % 100, seed: 1, epoch: 0)(0, order);
        LengthGroups.Shuffle(order.Length, static sample => sample % 100, seed: 1, epoch: 1)(0, next);
        Assert.Equal(Enumerable.Range(0, order.Length).Select(static sample => (long)sample), order.Order());
        Assert.NotEqual(order, next);
        Assert.InRange(order.Chunk(32).Average(static batch => batch.Max(static sample => sample % 100)), 49, 53);
    }

    private string Copy(string model, string name)
    {
        string folder = Directory.CreateDirectory(Path.Combine(root, name)).FullName;
        foreach (string file in Directory.GetFiles(Expected.Model(model).Folder))
        {
            File.Copy(file, Path.Combine(folder, Path.GetFileName(file)));
        }

        return folder;
    }

    private PretrainedModel ChatModel()
    {
        string folder = Copy("llama2", "base");
        File.WriteAllText(Path.Combine(folder, "chat_template.jinja"), Expected.Template("brackets"));
        return PretrainedModel.Open(folder);
    }

    private string Write(string name, IEnumerable<string> lines)
    {
        File.WriteAllLines(Path.Combine(root, name), lines);
        return Path.Combine(root, name);
    }

    private static TextSource ReadTexts(Table table, TableTask task)
    {
        task = task with { Rules = DataRuleSet.OfPrograms };
        Table? test = task.TestData is null ? null : task.ApplyRules(task.TestData);
        var texts = PreparedTexts.Prepare(task.ToPlan(), new(task.ApplyRules(table), test));
        return new(texts.Source, take => take([.. texts.Rows]));
    }
}
