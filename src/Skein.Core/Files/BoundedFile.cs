using System.Text;

namespace Skein.Core.Files;

/// <summary>Reads files within size limits, so that a huge or damaged file is refused by name instead of exhausting memory.</summary>
internal static class BoundedFile
{
    /// <summary>The limit in bytes for a settings or summary file, and in characters for one line of a text file: 16 Mi.</summary>
    public const int DefaultLimit = 16 << 20;

    private const int BufferLength = 16 << 10;

    /// <summary>Reads a whole file of at most <paramref name="limit"/> bytes.</summary>
    /// <exception cref="InvalidDataException">The file is larger; the message names it.</exception>
    public static byte[] ReadAllBytes(string path, int limit = DefaultLimit)
    {
        using FileStream file = Open(path);
        if (file.CanSeek && file.Length > limit) throw TooLarge($"{file.Length}");
        // Pipes and devices do not know their length, and a file may grow.
        using var content = new MemoryStream(file.CanSeek ? (int)file.Length : 0);
        var buffer = new byte[BufferLength];
        for (int count; (count = file.Read(buffer)) > 0; content.Write(buffer, 0, count))
        {
            if (content.Length + count > limit) throw TooLarge($"more than {limit}");
        }

        return content.Length == content.Capacity ? content.GetBuffer() : content.ToArray();

        InvalidDataException TooLarge(string size) =>
            new($"{path} has {size} bytes, and the limit for this kind of file is {limit}: check that it is the right file and undamaged");
    }

    /// <summary>Reads a whole text file of at most <paramref name="limit"/> bytes, in UTF-8 or as its byte order mark says.</summary>
    /// <exception cref="InvalidDataException">The file is larger, or in another encoding; the message names it.</exception>
    internal static string ReadText(string path, int limit = DefaultLimit) => EncodedText.ReadAll(ReadAllBytes(path, limit), path);

    /// <summary>Enumerates the lines of a text file of any length, which another process may be writing.</summary>
    /// <exception cref="InvalidDataException">A line is longer than <see cref="DefaultLimit"/>; the message names it.</exception>
    public static IEnumerable<string> ReadLines(string path)
    {
        using var reader = new StreamReader(Open(path));
        foreach (string line in ReadLines(reader, path, DefaultLimit)) yield return line;
    }

    /// <summary>Enumerates the remaining lines of a text, each of at most <paramref name="limit"/> characters.</summary>
    /// <exception cref="InvalidDataException">A line is longer; the message names it and <paramref name="path"/>.</exception>
    internal static IEnumerable<string> ReadLines(TextReader reader, string path, int limit)
    {
        var line = new StringBuilder();
        var buffer = new char[BufferLength];
        long number = 1;
        bool isAfterReturn = false;
        for (int count; (count = reader.Read(buffer)) > 0;)
        {
            for (int start = 0; start < count;)
            {
                int length = buffer.AsSpan(start, count - start).IndexOfAny('\r', '\n');
                line.Append(buffer, start, length < 0 ? count - start : length);
                if (line.Length > limit)
                {
                    throw new InvalidDataException(
                        $"{path}, line {number} is longer than the limit of {limit} characters: "
                        + "check that it is the right file and undamaged");
                }

                if (length < 0) break;
                start += length + 1;
                bool completesPair = isAfterReturn && line.Length == 0 && buffer[start - 1] == '\n';
                isAfterReturn = buffer[start - 1] == '\r';
                if (completesPair) continue;
                yield return line.ToString();
                line.Clear();
                number++;
            }
        }

        if (line.Length > 0) yield return line.ToString();
    }

    /// <summary>Opens a file for reading, even if a program such as Excel has it open for writing.</summary>
    internal static FileStream Open(string path) =>
        new(LocalPath.Checked(path), FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
}
