using ICSharpCode.SharpZipLib;
using ICSharpCode.SharpZipLib.BZip2;
using Skein.Core.Files;
using ZstdSharp;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// The content of a Zstandard or bzip2 file, through all of its frames or streams. <see cref="TextInput"/> handles gzip, which needs no
/// library.
/// </summary>
internal sealed class DecompressedStream : ReadOnlyStream
{
    private readonly BufferedStream input;
    private readonly string name;
    private readonly bool isBzip2;
    private Stream? decoder;
    private long total;

    private DecompressedStream(DataFile file, bool isBzip2)
    {
        input = new(file.Open(), 64 << 10);
        name = file.Name;
        this.isBzip2 = isBzip2;
    }

    /// <summary>Returns whether the first bytes of a file are those of either format.</summary>
    public static bool Recognizes(ReadOnlySpan<byte> head) => TextInput.IsBzip2(head) || TextInput.IsZstandard(head);

    /// <summary>Returns a compressed file as one whose streams are decompressed and cannot seek, and any other file as it is.</summary>
    public static DataFile Wrap(DataFile file, ReadOnlySpan<byte> head)
    {
        bool isBzip2 = TextInput.IsBzip2(head);
        return Recognizes(head) ? file with { Open = () => new DecompressedStream(file, isBzip2) } : file;
    }

    /// <inheritdoc cref="Wrap(DataFile, ReadOnlySpan{byte})"/>
    public static DataFile Wrap(DataFile file) => Wrap(file, FileFormats.HeadOf(file));

    public override int Read(Span<byte> buffer)
    {
        try
        {
            int count = buffer.IsEmpty ? 0 : Decode(buffer);
            total += count;
            TextInput.CheckExpansion(name, input.Position, total);
            return count;
        }
        // SharpZipLib indexes its tables with damaged values before it reaches their checksum.
        catch (Exception error) when (error is SharpZipBaseException or ZstdException or EndOfStreamException or IndexOutOfRangeException)
        {
            throw new InvalidDataException(Explain(error), error);
        }
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            decoder?.Dispose();
            input.Dispose();
        }

        base.Dispose(disposing);
    }

    // The bzip2 decoder ends with its first stream, but Wikipedia's dumps and parallel compressors write many.
    private int Decode(Span<byte> buffer)
    {
        while (true)
        {
            decoder ??= isBzip2 ? new BZip2InputStream(input) { IsStreamOwner = false } : new DecompressionStream(input);
            int count = decoder.Read(buffer);
            if (count > 0 || input.Position == input.Length) return count;
            decoder.Dispose();
            decoder = null;
        }
    }

    private string Explain(Exception error) =>
        error is ZstdException { Code: ZstdSharp.Unsafe.ZSTD_ErrorCode.ZSTD_error_frameParameter_windowTooLarge }
            ? $"{name} has a Zstandard window above the limit of 128 MiB; decompress it with zstd -d --long=31"
            : $"{name} is a truncated or damaged {(isBzip2 ? "bzip2" : "Zstandard")} file ({error.Message.TrimEnd('.')}); copy or compress "
                + "it again";
}
