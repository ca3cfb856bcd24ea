using System.CommandLine;
using System.Diagnostics;
using Skein.Cli.LibTorch;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Cli.Generate;

/// <summary>Runs <c>skein generate</c>: the language model of a run directory or a Hugging Face folder continues a text.</summary>
internal static class GenerateCommand
{
    private static readonly Argument<string> Run = new("RUN_DIR")
    {
        Description = "Run directory or model folder of a trained language model, or a Hugging Face model folder",
    };
    private static readonly Option<string> Prompt = NewOption.Required<string>("--prompt", "TEXT", "Text to continue");

    private static readonly Option<int> Texts = NewOption.Count("--texts", "N", "Number of completions, generated in batches");

    private static readonly Option<bool> Chat = NewOption.Flag(
        "--chat", "Send the prompt as a user's message in the model's chat template [default: after training on instructions]");

    private static readonly Option<string?> SystemMessage = NewOption.Text(
        "--system", "TEXT", "System message that precedes the prompt; implies --chat");

    public static Command Create() => NewCommand.Of(
        "generate", "Generate text with a trained or pretrained language model",
        [Run, Prompt, Chat, SystemMessage, .. SamplingFlags.All, Texts, DeviceOption.Option], Read, GenerateAsync);

    private static Asked Read(ParseResult parsed)
    {
        string prompt = parsed.GetRequiredValue(Prompt);
        if (prompt.Length == 0) throw new UsageException("--prompt is empty: pass the text to continue");
        SamplingFlags.Validate(parsed);
        bool isChat = parsed.GetValue(Chat) || parsed.GetValue(SystemMessage) is not null;
        return new Asked(parsed.GetRequiredValue(Run), prompt, isChat, Usage.AtLeast(parsed, Texts, 1), parsed);
    }

    private static async Task<int> GenerateAsync(Asked asked, CancellationToken cancellationToken)
    {
        var folder = LanguageModelFolder.Open(asked.Directory);
        bool mayChat = asked.IsChat || !asked.Parsed.IsWritten(Chat);
        ChatTemplate? learned = mayChat && folder.Pretrained is { } pretrained ? PromptFormat.Find(pretrained) : null;
        if (learned is not null && !PromptFormat.IsApplied(learned, asked.Prompt)) asked = asked with { IsChat = true };
        IReadOnlyList<int> prompt = Tokenize(asked, folder, learned);
        if (prompt.Count == 0 || folder.Exceeds(prompt))
        {
            throw new UsageException($"--prompt has {prompt.Count} tokens, but the model takes from 1 to {folder.Context}");
        }

        GenerationOptions options = SamplingFlags.Read(asked.Parsed, folder.Defaults);
        foreach (Notice notice in folder.Notices) NoticeLog.Raise(notice);
        bool expectsSampling = asked.Texts > 1 || asked.Parsed.IsWritten(CommonOptions.Seed);
        if (expectsSampling && options.Temperature == 0 && !asked.Parsed.IsWritten(SamplingFlags.Temperature))
        {
            NoticeLog.Raise(
                NoticeCode.OptionEffect, $"decoding is greedy, since {GenerationConfig.Name} does not set do_sample; pass --temperature");
        }

        Device device = await DeviceOption.LoadAsync(asked.Parsed);
        using nn.Module<Tensor, Tensor> model = folder.Load(device);
        Print(asked, model, folder, prompt, options);
        return ExitCodes.Done;
    }

    private static IReadOnlyList<int> Tokenize(Asked asked, LanguageModelFolder folder, ChatTemplate? learned)
    {
        if (folder.Pretrained is not { } model)
        {
            return asked.IsChat
                ? throw new UsageException($"--chat and --system need a chat template, which {asked.Directory} does not have")
                : folder.Tokenizer.Encode(asked.Prompt);
        }

        return asked.IsChat
            ? model.Tokenizer.Encode(Conversation(asked, learned ?? ChatTemplate.Of(model)), addSpecialTokens: false)
            : model.Tokenizer.EncodePrompt(asked.Prompt);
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
        Asked asked, nn.Module<Tensor, Tensor> model, LanguageModelFolder folder, IReadOnlyList<int> prompt, GenerationOptions options)
    {
        bool isJson = asked.Parsed.GetValue(CommonOptions.Json);
        string opening = asked.IsChat ? "" : asked.Prompt;
        var generator = new TextGenerator(model, folder.Tokenizer, folder.Context) { TextGenerated = isJson ? null : Console.Write };
        if (!isJson) Console.Write(opening);
        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<string> texts = generator.Generate(prompt, options, asked.Texts);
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
