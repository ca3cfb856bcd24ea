using System.CommandLine;
using System.Diagnostics;
using Skein.Cli.LibTorch;
using Skein.Collectives.Files;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Generate;

/// <summary>Runs <c>skein generate</c>: the language model of a run directory or a Hugging Face folder continues a text.</summary>
internal static class GenerateCommand
{
    private static readonly GenerationOptions Defaults = new();
    private static readonly Argument<string> Run = new("RUN_DIR")
    {
        Description = "Run directory or model folder of a trained language model, or a Hugging Face model folder",
    };
    private static readonly Option<string> Prompt = NewOption.Required<string>("--prompt", "TEXT", "Text to continue");

    private static readonly Option<int?> Tokens = NewOption.Number<int?>(
        "--tokens", "N", $"Number of tokens to generate, unless the model ends the text earlier [default: {Defaults.Tokens}]");
    private static readonly Option<double?> Temperature = NewOption.Number<double?>(
        "--temperature", "T", $"Sampling temperature; 0 is greedy decoding [default: the model's, or {Defaults.Temperature}]");
    private static readonly Option<int?> TopK = NewOption.Number<int?>(
        "--top-k", "K", "Sample from the K most likely tokens only [default: the model's, or all]");
    private static readonly Option<double?> TopP = NewOption.Number<double?>(
        "--top-p", "P", "Nucleus sampling: sample from the most likely tokens whose probabilities add up to P [default: all]");
    private static readonly Option<int> Texts = NewOption.Count("--texts", "N", "Number of completions, generated as one batch");

    private static readonly Option<bool> Chat = NewOption.Flag(
        "--chat", "Send the prompt as a user's message in the model's chat template [default: after training on instructions]");

    private static readonly Option<string?> SystemMessage = NewOption.Text(
        "--system", "TEXT", "System message that precedes the prompt; implies --chat");

    public static Command Create() => NewCommand.Of(
        "generate", "Generate text with a trained or pretrained language model",
        [Run, Prompt, Chat, SystemMessage, Tokens, Temperature, TopK, TopP, Texts, DeviceOption.Option], Read, GenerateAsync);

    private static Asked Read(ParseResult parsed)
    {
        string prompt = parsed.GetRequiredValue(Prompt);
        if (prompt.Length == 0) throw new UsageException("--prompt is empty: pass the text to continue");
        OptionsOf(parsed, Defaults).Validate();
        bool isChat = parsed.GetValue(Chat) || parsed.GetValue(SystemMessage) is not null;
        return new Asked(parsed.GetRequiredValue(Run), prompt, isChat, Usage.AtLeast(parsed, Texts, 1), parsed);
    }

    private static GenerationOptions OptionsOf(ParseResult parsed, GenerationOptions defaults) => defaults with
    {
        Tokens = parsed.GetValue(Tokens) ?? defaults.Tokens,
        // Asking for a way to sample turns sampling on.
        Temperature = parsed.GetValue(Temperature)
            ?? (defaults.Temperature == 0 && (parsed.IsWritten(TopK) || parsed.IsWritten(TopP)) ? 1 : defaults.Temperature),
        TopK = parsed.GetValue(TopK) ?? defaults.TopK,
        TopP = parsed.GetValue(TopP) ?? defaults.TopP,
        Seed = parsed.GetValue(CommonOptions.Seed),
    };

    private static async Task<int> GenerateAsync(Asked asked, CancellationToken cancellationToken)
    {
        if (PretrainedModel.Find(asked.Directory) is { } pretrained) await GeneratePretrainedAsync(asked, pretrained);
        else await GenerateBuiltInAsync(asked);
        return ExitCodes.Done;
    }

    private static async Task GenerateBuiltInAsync(Asked asked)
    {
        string directory = asked.Directory;
        StoredFormat.RunDirectory.CheckFolder(directory);
        ModelDescription? early = EarlyLanguageRun.Describe(directory);
        ModelDescription description = early ?? ModelFolder.Describe(directory);
        (string workload, string name, _) = description.Architecture;
        if (description.PreprocessingKind != LanguageModel.PreprocessingKind)
        {
            throw new UsageException(
                $"{directory} holds a model of {workload}, which is not a language model: train one with skein train language-model");
        }

        if (asked.IsChat) throw new UsageException($"--chat and --system need a chat template, which {name} does not have");
        Device device = await DeviceOption.LoadAsync(asked.Parsed);
        using nn.Module<Tensor, Tensor> model =
            early is null ? TrainedModel.Load(directory).Module : TaskRegistry.Named(workload).CreateModel(early);
        if (early is not null) SafeTensors.Load(Path.Combine(directory, ModelFolder.WeightsFile), model);
        LanguageOptions language = LanguageModel.OptionsOf(description);
        var tokenizer = TextTokenizer.Create(language.Tokenizer!);
        Print(asked, model.MoveTo(device), tokenizer, language.Context!.Value, tokenizer.Encode(asked.Prompt), Defaults);
    }

    private static async Task GeneratePretrainedAsync(Asked asked, PretrainedModel pretrained)
    {
        if (pretrained.Family == ModelFamily.Bert)
        {
            throw new UsageException($"{asked.Directory} holds BERT, which cannot generate text: run a classifier with skein predict");
        }

        PretrainedTokenizer tokenizer = pretrained.Tokenizer;
        ChatTemplate? learned = asked.IsChat || !asked.Parsed.IsWritten(Chat) ? PromptFormat.Find(pretrained) : null;
        if (learned is not null && !PromptFormat.IsApplied(learned, asked.Prompt)) asked = asked with { IsChat = true };
        IReadOnlyList<int> prompt = asked.IsChat
            ? tokenizer.Encode(Conversation(asked, learned ?? ChatTemplate.Of(pretrained)), addSpecialTokens: false)
            : tokenizer.EncodePrompt(asked.Prompt);
        if (prompt.Count == 0 || prompt.Count > pretrained.Context)
        {
            throw new UsageException($"--prompt has {prompt.Count} tokens, but the model takes from 1 to {pretrained.Context}");
        }

        GenerationOptions defaults = pretrained.ReadGenerationOptions();
        if (tokenizer.Difference is { } difference) NoticeLog.Raise(NoticeCode.TokenizerDifference, difference);
        if (GenerationConfig.Unused(pretrained.Folder) is [_, ..] unused)
        {
            NoticeLog.Raise(
                NoticeCode.OptionEffect, $"these settings of {GenerationConfig.Name} are not used: {string.Join(", ", unused)}");
        }

        if (OptionsOf(asked.Parsed, defaults).Temperature == 0 && !asked.Parsed.IsWritten(Temperature)
            && (asked.Texts > 1 || asked.Parsed.IsWritten(CommonOptions.Seed)))
        {
            NoticeLog.Raise(
                NoticeCode.OptionEffect, $"decoding is greedy, since {GenerationConfig.Name} does not set do_sample; pass --temperature");
        }

        Device device = await DeviceOption.LoadAsync(asked.Parsed);
        using nn.Module<Tensor, Tensor> model = pretrained.LoadLanguageModel(WeightDtype.AsStored);
        Print(asked, model.MoveTo(device), tokenizer, pretrained.Context, prompt, defaults);
    }

    private static string Conversation(Asked asked, ChatTemplate template)
    {
        string alone = template.Render([new("user", asked.Prompt)], addGenerationPrompt: true);
        if (asked.Parsed.GetValue(SystemMessage) is not { } system) return alone;
        string text = template.Render([new("system", system), new("user", asked.Prompt)], addGenerationPrompt: true);
        if (text == alone) NoticeLog.Raise(NoticeCode.OptionEffect, "--system does not change the text of the model's chat template");
        return text;
    }

    private static void Print(
        Asked asked, nn.Module<Tensor, Tensor> model, TextTokenizer tokenizer, int context, IReadOnlyList<int> prompt,
        GenerationOptions defaults)
    {
        bool isJson = asked.Parsed.GetValue(CommonOptions.Json);
        string opening = asked.IsChat ? "" : asked.Prompt;
        var generator = new TextGenerator(model, tokenizer, context) { TextGenerated = isJson ? null : Console.Write };
        if (!isJson) Console.Write(opening);
        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<string> texts = generator.Generate(prompt, OptionsOf(asked.Parsed, defaults), asked.Texts);
        double seconds = Stopwatch.GetElapsedTime(start).TotalSeconds;
        var result = new
        {
            asked.Prompt,
            Text = texts[0],
            Texts = texts,
            Tokens = generator.GeneratedTokens / texts.Count,
            Seconds = seconds,
            TokensPerSecond = generator.GeneratedTokens / seconds,
        };
        asked.Parsed.Print(result, string.Concat(texts.Skip(1).Select(text => $"\n\n{opening}{text}")));
    }

    private sealed record Asked(string Directory, string Prompt, bool IsChat, int Texts, ParseResult Parsed);
}
