using System.Buffers;
using System.Text;
using Skein.Core.Files;

namespace Skein.Data.Tables.Notation;

/// <summary>Reads the first lines of a table's CSV files.</summary>
internal static class FileStarts
{
    public const int MaxBytes = 256 << 10;

    private const int MaxFiles = 32, EnoughLines = 200;

    /// <summary>Returns a file's first whole lines in UTF-8.</summary>
    public static ReadOnlySpan<byte> Read(DataFile file, TextDecoding decoding)
    {
        using Stream text = TextInput.Open(DecompressedStream.Wrap(file).Open(), file.Name, decoding).OpenUtf8();
        byte[] buffer = ArrayPool<byte>.Shared.Rent(MaxBytes);
        int length = text.ReadAtLeast(buffer.AsSpan(0, MaxBytes), MaxBytes, throwOnEndOfStream: false);
        ReadOnlySpan<byte> start = buffer.AsSpan(0, length).ToArray();
        ArrayPool<byte>.Shared.Return(buffer);
        return length == MaxBytes ? start[..(start.LastIndexOfAny("\r\n"u8) + 1)] : start;
    }

    /// <summary>Returns the first file, continued by the rows of those that repeat its header; null unless it is CSV.</summary>
    public static CsvSource? Join(IEnumerable<(DataFile File, FileReader Reader)> files, TableOptions options)
    {
        if (files.First() is not (var firstFile, CsvFile first)) return null;
        string[] firstLines = ReadLines(firstFile, options.ToDecoding());
        List<string> lines = [.. firstLines];
        // A single line does not show whether it is a header.
        int headerLines = firstLines.Length > 1 ? first.Layout.Header.Records : 0;
        foreach ((DataFile file, _) in files.Take(MaxFiles).Skip(1).Where(static one => one.Reader is CsvFile))
        {
            if (lines.Count >= EnoughLines) break;
            string[] own = ReadLines(file, options.ToDecoding());
            int repeated = own.AsSpan().CommonPrefixLength(firstLines);
            if (repeated >= headerLines) lines.AddRange(own.Skip(repeated));
        }

        byte[] joined = Encoding.UTF8.GetBytes(string.Join('\n', lines));
        try
        {
            return new CsvFile(new(first.Name, joined.Length, () => new MemoryStream(joined)), options with { Encoding = null }).Source;
        }
        catch (InvalidDataException)
        {
            // Joined rows may be invalid although each file is valid.
            return first.Source;
        }
    }

    private static string[] ReadLines(DataFile file, TextDecoding decoding) =>
        Encoding.UTF8.GetString(Read(file, decoding)).Split(['\r', '\n'], StringSplitOptions.RemoveEmptyEntries);
}
