using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Training.Checkpointing;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>The folder of a random Llama whose tokens are characters, so that a test can read its tokens as text.</summary>
internal sealed class CharacterModel : IDisposable
{
    public const string ChatMl = "{% for m in messages %}<u>{{ m.role }}:{{ m.content }}<end>{% endfor %}"
        + "{% if add_generation_prompt %}<u>assistant:{% endif %}";

    public const string WithCalls = "{% for m in messages %}<u>{{ m.role }}:{{ m.content }}{% for c in m.tool_calls or [] %}"
        + "{{ c.function.name }}{{ c.function.arguments | tojson }}{% endfor %}<end>{% endfor %}"
        + "{% if add_generation_prompt %}<u>assistant:{% endif %}";

    public const int End = 4;

    private const int Width = 16;

    private static readonly string[] Special = ["<unk>", "<s>", "</s>", "<u>", "<end>"];
    private static readonly string[] Tokens = [.. Special, "\n", .. Enumerable.Range(32, 95).Select(static code => $"{(char)code}"), " r"];

    private readonly string root = Directory.CreateTempSubdirectory("skein-characters-").FullName;

    public string PathOf(string name) => Path.Combine(root, name);

    public void Dispose() => Directory.Delete(root, recursive: true);

    /// <summary>Writes the model. Like a base model, it has equal rows for the tokens of its chat template.</summary>
    public PretrainedModel Create(string? template = ChatMl, bool isTied = false, ulong seed = 1)
    {
        using var scope = NewDisposeScope();
        Directory.CreateDirectory(PathOf("base"));
        string[] matrices = ["self_attn.q", "self_attn.k", "self_attn.v", "self_attn.o", "mlp.gate", "mlp.up", "mlp.down"];
        string[] norms = ["model.norm", "model.layers.0.input_layernorm", "model.layers.0.post_attention_layernorm"];
        using var generator = new Generator(seed);
        SafeTensors.Write(PathOf("base/model.safetensors"),
        [
            .. matrices.Select(name => ($"model.layers.0.{name}_proj.weight", Random(Width))),
            .. norms.Select(static name => ($"{name}.weight", ones(Width))),
            .. ((string[])["model.embed_tokens", "lm_head"]).Take(isTied ? 1 : 2).Select(name => ($"{name}.weight", Embedding())),
        ]);
        Write("base/config.json", $$"""
            {"model_type": "llama", "vocab_size": {{Tokens.Length}}, "hidden_size": {{Width}}, "intermediate_size": {{Width}},
             "num_hidden_layers": 1, "num_attention_heads": 2, "max_position_embeddings": 512, "bos_token_id": 1, "eos_token_id": 2,
             "tie_word_embeddings": {{(isTied ? "true" : "false")}}}
            """);
        JsonNode tokenizer = JsonNode.Parse(File.ReadAllText(Path.Combine(Expected.Model("llama2").Folder, "tokenizer.json")))!;
        (tokenizer["pre_tokenizer"], tokenizer["decoder"]) = (null, JsonNode.Parse("""{"type": "Fuse"}"""));
        tokenizer["model"] = JsonNode.Parse("""{"type": "BPE", "unk_token": "<unk>", "merges": [[" ", "r"]]}""");
        tokenizer["model"]!["vocab"] = JsonSerializer.SerializeToNode(Tokens.Index().ToDictionary(one => one.Item, one => one.Index));
        Write("base/tokenizer.json", tokenizer.ToJsonString());
        Write("base/tokenizer_config.json", """{"bos_token": "<s>", "eos_token": "</s>", "extra_special_tokens": ["<u>", "<end>"]}""");
        if (template is not null) Write("base/chat_template.jinja", template);
        return PretrainedModel.Open(PathOf("base"));

        Tensor Random(int rows) => randn([rows, Width], generator: generator) * 0.3;

        Tensor Embedding() => Random(Tokens.Length).index_fill_(0, tensor(new long[] { 0, End - 1, End }), 0.1);
    }

    public string Write(string name, params string[] lines)
    {
        File.WriteAllText(PathOf(name), string.Join('\n', lines));
        return PathOf(name);
    }

    /// <summary>Returns the text of each example with « and » around what is learned, and the notes and warnings.</summary>
    public static (string[] Texts, string Notes) Read(PretrainedModel model, LanguageData data)
    {
        (IEnumerable<TokenizedExample> examples, IReadOnlyList<string> report) = TokenizedExample.Read(model, data);
        return ([.. examples.Select(Marked)], string.Join('\n', report.Skip(3)));

        static string Marked(TokenizedExample example) =>
            string.Concat(example.Tokens.Zip(example.Learned, static (token, learned) => learned ? $"«{token}»" : token))
                .Replace("»«", "");
    }
}
