using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint convert</c>.</summary>
internal static class ConvertCommand
{
    private static readonly Option<string?> To = NewOption.Text(
        "--to", "FILE", "Export the checkpoint's model to this safetensors file");
    private static readonly Option<string?> From = NewOption.Text(
        "--from", "FILE",
        "Create a checkpoint from safetensors (a file, a shard index or their directory) or a state_dict saved with torch.save");

    private static readonly Option<string?> Output = NewOption.Text(
        "--output", "DIR", "Destination of the checkpoint created with --from: a directory or s3://BUCKET/PREFIX");

    public static Command Create()
    {
        Argument<string> place = CheckpointPlace.Argument();
        place.Arity = ArgumentArity.ZeroOrOne;
        var command = new Command("convert", "Export a checkpoint's model to safetensors, or import a model as a checkpoint")
        {
            place, To, From, Output, CheckpointPlace.OneStep, CheckpointPlace.Endpoint,
        };
        command.SetAction((parsed, _) => ConvertAsync(parsed, Usage.Of(() => Read(parsed, place))));
        return command;
    }

    private static Asked Read(ParseResult parsed, Argument<string> place)
    {
        (string? to, string? from, string? output) = (parsed.GetValue(To), parsed.GetValue(From), parsed.GetValue(Output));
        bool hasPlace = parsed.GetValue(place) is not null;
        if (hasPlace && to is not null && from is null && output is null)
        {
            return new Asked(to, CheckpointPlace.Read(parsed, place, CheckpointPlace.OneStep), null);
        }

        if (hasPlace || to is not null || from is null || output is null)
        {
            throw new UsageException(
                $"pass DIR {To.Name} FILE to export a checkpoint's model, or {From.Name} FILE {Output.Name} DIR to create a checkpoint");
        }

        return Path.Exists(from)
            ? new Asked(from, null, CheckpointPlace.Open(output, parsed))
            : throw new UsageException($"there is no file {from}");
    }

    private static async Task<int> ConvertAsync(ParseResult parsed, Asked asked)
    {
        await LibTorchFetch.EnsureLoadedAsync();
        Checkpoint checkpoint;
        if (asked.Output is { } output)
        {
            checkpoint = Checkpoint.Create(output, IsPickled(asked.File) ? PyTorchFile.Read(asked.File) : SafeTensors.Read(asked.File));
        }
        else
        {
            checkpoint = asked.Place!.Open();
            SafeTensors.Write(asked.File, checkpoint.ReadModel());
        }

        string[] tensors = [.. checkpoint.ModelNames];
        (string source, string target) = asked.Output is null ? (checkpoint.Name, asked.File) : (asked.File, checkpoint.Name);
        CheckpointCommand.Print(
            parsed, new { Checkpoint = checkpoint.Name, File = Path.GetFullPath(asked.File), Tensors = tensors },
            [$"{tensors.Length} tensors from {source} to {target}"]);
        return 0;
    }

    // Whatever its name. A safetensors file has eight bytes with a length before its header; PyTorch's is an archive, or in its old
    // format a pickle.
    private static bool IsPickled(string path)
    {
        if (Directory.Exists(path)) return false;
        using FileStream file = File.OpenRead(path);
        Span<byte> begin = stackalloc byte[9];
        return file.ReadAtLeast(begin, begin.Length, throwOnEndOfStream: false) == begin.Length
            && begin[^1] != '{' && (begin.StartsWith("PK"u8) || begin[0] == 0x80);
    }

    private sealed record Asked(string File, CheckpointPlace? Place, CheckpointStorage? Output);
}
