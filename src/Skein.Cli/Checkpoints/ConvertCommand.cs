using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies.ParameterServers;
using static TorchSharp.torch;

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
        "--output", "DIR", "Destination of the checkpoint created with --from: a directory or URL (s3://, az://)");

    public static Command Create()
    {
        Argument<string> place = CheckpointPlace.Argument();
        place.Arity = ArgumentArity.ZeroOrOne;
        return NewCommand.Of(
            "convert", "Export a checkpoint's model to safetensors, or import a model as a checkpoint",
            [place, To, From, Output, CheckpointPlace.OneStep, CheckpointPlace.Endpoint], parsed => ConvertAsync(parsed, place));
    }

    private static async Task<int> ConvertAsync(ParseResult parsed, Argument<string> place)
    {
        (string? to, string? from, string? output) = (parsed.GetValue(To), parsed.GetValue(From), parsed.GetValue(Output));
        bool hasPlace = parsed.GetValue(place) is not null;
        if (hasPlace && to is not null && from is null && output is null)
        {
            var source = CheckpointPlace.Read(parsed, place, CheckpointPlace.OneStep);
            await LibTorchFetch.EnsureLoadedAsync();
            Checkpoint read = source.Open();
            SafeTensors.Write(to, DisposeAfterUse(read.ReadModel()));
            foreach (string table in ServerState.TablesIn(read.State))
            {
                Messages.Report(
                    $"{to} lacks the embedding table '{table}', because a checkpoint holds only its updated rows: use the run's model "
                    + "folder, or save Strategy.FullState");
            }

            return Print(parsed, read, to, $"from {read.Name} to {to}");
        }

        if (hasPlace || to is not null || from is null || output is null)
        {
            throw new UsageException(
                $"pass DIR {To.Name} FILE to export a checkpoint's model, or {From.Name} FILE {Output.Name} DIR to create a checkpoint");
        }

        if (!Path.Exists(from)) throw new UsageException($"there is no file {from}");
        CheckpointStorage storage = CheckpointPlace.Open(output, parsed);
        await LibTorchFetch.EnsureLoadedAsync();
        var created = Checkpoint.Create(storage, IsPickled(from) ? PyTorchFile.Read(from) : SafeTensors.Read(from));
        return Print(parsed, created, from, $"from {from} to {created.Name}");
    }

    // So that only one tensor at a time is in memory.
    private static IEnumerable<(string Name, Tensor Value)> DisposeAfterUse(IEnumerable<(string Name, Tensor Value)> tensors)
    {
        foreach ((string name, Tensor value) in tensors)
        {
            using (value) yield return (name, value);
        }
    }

    private static int Print(ParseResult parsed, Checkpoint checkpoint, string file, string direction)
    {
        string[] tensors = [.. checkpoint.ModelNames];
        var result = new { Checkpoint = checkpoint.Name, File = Path.GetFullPath(file), Tensors = tensors };
        return parsed.Print(result, $"{tensors.Length} tensors {direction}");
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
}
