using System.CommandLine;
using System.Diagnostics;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Cli.Checkpoints;
using Skein.Cli.LibTorch;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained.Language;
using static TorchSharp.torch;

namespace Skein.Cli.Generate;

/// <summary>Runs <c>skein generate</c>: the language model of a run directory or a Hugging Face folder continues a text.</summary>
/// <remarks>
/// A prompt that is already formatted is not wrapped again, and <c>--chat false</c> continues any prompt as it is. Reasoning goes to
/// standard error. When the context is full, its older half is dropped. The <c>text</c> of <c>--json</c> is the continuation alone.
/// </remarks>
internal static class GenerateCommand
{
    private static readonly Argument<string> Run = new("RUN_DIR")
    {
        Description = "Run directory, model folder or checkpoint, which may be on s3:// or az://; or a Hugging Face model folder",
    };
    private static readonly Option<string> Prompt = NewOption.Required<string>("--prompt", "TEXT", "Text to continue");

    private static readonly Option<int> Texts = NewOption.Count("--texts", "N", "Number of completions, generated in batches");

    private static readonly Option<bool> Chat = NewOption.Flag(
        "--chat", "Send the prompt as a user's message in the model's chat template [default: after training on instructions or chats]");

    private static readonly Option<string?> SystemMessage = NewOption.Text(
        "--system", "TEXT", "System message that precedes the prompt; implies --chat");

    public static Command Create() => NewCommand.Of(
        "generate", "Generate text with a trained or pretrained language model",
        [
            Run, Prompt, Chat, SystemMessage, .. SamplingFlags.All, Texts, DeviceOption.Option, PrecisionOption.Option,
            CheckpointPlace.Endpoint,
        ],
        Read, GenerateAsync);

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
        var folder = LanguageModelFolder.Open(RemoteArguments.Model(asked.Parsed, asked.Directory));
        var format = new PromptEncoder(folder, templateFile: null);
        if (!asked.IsChat && !asked.Parsed.IsWritten(Chat)) asked = asked with { IsChat = ChatsByDefault(asked, format) };
        IReadOnlyList<int> prompt = asked.IsChat ? EncodeMessages(asked, format) : format.Encode(new CompletionExample(asked.Prompt, ""));
        if (prompt.Count == 0 || folder.Exceeds(prompt))
        {
            throw new UsageException($"--prompt has {prompt.Count} tokens, but the model takes from 1 to {folder.Context}");
        }

        GenerationOptions options = SamplingFlags.Read(asked.Parsed, folder.Defaults);
        foreach (Notice notice in folder.Notices) NoticeLog.Raise(notice);
        bool expectsSampling = asked.Texts > 1 || asked.Parsed.IsWritten(CommonOptions.Seed);
        if (expectsSampling && options.Temperature == 0 && !asked.Parsed.IsWritten(SamplingFlags.Temperature))
        {
            NoticeLog.Raise(NoticeCode.GenerationSettings,
                $"decoding is greedy, since {GenerationConfig.Name} does not set do_sample; pass --temperature");
        }

        WeightDtype? dtype = PrecisionOption.Read(asked.Parsed);
        Device device = await DeviceOption.LoadAsync(asked.Parsed);
        using nn.Module<Tensor, Tensor> model = folder.Load(device, dtype);
        Print(asked, model, folder, prompt, options, asked.IsChat ? format.Reasoning : null);
        return ExitCodes.Done;
    }

    private static bool ChatsByDefault(Asked asked, PromptEncoder format)
    {
        if (format.DataFormat is not (ExampleReader.Instructions or ExampleReader.Chat) || format.IsWrapped(asked.Prompt)) return false;
        if (format.DataFormat == ExampleReader.Instructions || format.IsRecorded) return true;
        // Without a recorded template, the format of its conversations is uncertain.
        NoticeLog.Raise(NoticeCode.GenerationSettings,
            $"{asked.Directory} was trained on conversations, but the prompt is continued as plain text; pass --chat to get an answer");
        return false;
    }

    private static IReadOnlyList<int> EncodeMessages(Asked asked, PromptEncoder format)
    {
        if (!format.TakesConversations)
        {
            throw new UsageException($"--chat and --system need a chat template, which {asked.Directory} does not have");
        }

        if (asked.Parsed.IsWritten(Chat) && !asked.Parsed.GetValue(Chat))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, "--chat false has no effect, since --system needs the chat template");
        }

        var request = new Turn(Turn.User, asked.Prompt);
        IReadOnlyList<int> alone = format.Encode(new Conversation([request]));
        if (asked.Parsed.GetValue(SystemMessage) is not { } system) return alone;
        IReadOnlyList<int> tokens = format.Encode(new Conversation([new(Turn.System, system), request]));
        if (tokens.SequenceEqual(alone))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, "--system does not change the text of the model's chat template");
        }

        return tokens;
    }

    private static void Print(
        Asked asked, nn.Module<Tensor, Tensor> model, LanguageModelFolder folder, IReadOnlyList<int> prompt, GenerationOptions options,
        ReasoningTags? tags)
    {
        bool isJson = asked.Parsed.GetValue(CommonOptions.Json);
        string opening = asked.IsChat ? "" : asked.Prompt;
        var streamed = new ReasoningReader(tags, folder.Tokenizer, prompt);
        bool isReasoning = false;
        var generator = new TextGenerator(model, MarkupDecoder.Create(folder.Tokenizer, tags?.Markup), folder.Context)
        {
            TextGenerated = isJson ? null : piece => Show(piece, isLast: false),
            // The note follows the text's last line.
            Logger = NullLogger.Instance,
        };
        if (!isJson) Console.Write(opening);
        long start = Stopwatch.GetTimestamp();
        IReadOnlyList<string> generated = generator.Generate(prompt, options, asked.Texts);
        double seconds = Stopwatch.GetElapsedTime(start).TotalSeconds;
        if (!isJson) Show("", isLast: true);
        List<string> texts = [.. generated.Select(text => Separate(text).Answer)];
        var result = new
        {
            asked.Prompt,
            Text = texts[0],
            Texts = texts,
            Separate(generated[0]).Reasoning,
            Tokens = generator.GeneratedTokens / texts.Count,
            Seconds = seconds,
            TokensPerSecond = generator.GeneratedTokens / seconds,
        };
        asked.Parsed.Print(result, string.Concat(texts.Skip(1).Select(text => $"\n\n{opening}{text}")));
        if (generator.DroppedContext.Raised is { } dropped) NoticeLog.Raise(dropped);

        (string Reasoning, string Answer) Separate(string text) =>
            new ReasoningReader(tags, folder.Tokenizer, prompt).Read(text, isLast: true);

        // Standard output holds the answer alone.
        void Show(string piece, bool isLast)
        {
            (string reasoning, string answer) = streamed.Read(piece, isLast);
            Console.Error.Write(reasoning);
            isReasoning |= reasoning.Length > 0;
            if (answer.Length == 0) return;
            if (isReasoning) Console.Error.WriteLine();
            isReasoning = false;
            Console.Write(answer);
        }
    }

    private sealed record Asked(string Directory, string Prompt, bool IsChat, int Texts, ParseResult Parsed);
}
