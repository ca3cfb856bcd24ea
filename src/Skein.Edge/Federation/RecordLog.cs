using System.Globalization;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Federated.Devices;

namespace Skein.Edge.Federation;

/// <summary>
/// The records that a program has added, as JSON Lines. Each line is an object of strings and nulls, with its time. Thread-safe.
/// </summary>
internal sealed partial class RecordLog : IDisposable
{
    /// <summary>The size limit of one record in bytes.</summary>
    public const int LargestRecord = BoundedFile.DefaultLimit;

    private const string AddedField = "$added";

    private readonly Lock access = new();
    private readonly TimeProvider clock;
    private FileStream file;
    private TaskCompletionSource firstRecord = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private long end;

    /// <summary>Opens or creates the file, and removes the unfinished line that a power cut may have left at its end.</summary>
    public RecordLog(string path, TimeProvider? clock = null)
    {
        this.clock = clock ?? TimeProvider.System;
        if (!File.Exists(path)) DeviceFiles.Write(path, static _ => { }, ownerOnly: true);
        file = Open(path);
        var block = new byte[4096];
        for (end = file.Length; end > 0;)
        {
            int count = (int)Math.Min(block.Length, end);
            RandomAccess.Read(file.SafeFileHandle, block.AsSpan(0, count), end -= count);
            if (block.AsSpan(0, count).LastIndexOf((byte)'\n') is not (>= 0 and var last)) continue;
            end += last + 1;
            break;
        }

        if (end < file.Length) file.SetLength(end);
        if (end > 0) firstRecord.SetResult();
    }

    public string Path => file.Name;

    /// <summary>Completes when the log has a record.</summary>
    public Task HasRecord => firstRecord.Task;

    /// <summary>Appends records, which are on the disk when the call returns.</summary>
    /// <exception cref="ArgumentException">A record exceeds the size limit; none is added.</exception>
    /// <exception cref="IOException">The file cannot be written; none is added.</exception>
    public void Append(IEnumerable<Dictionary<string, string?>> records)
    {
        string now = clock.GetUtcNow().ToString("O", CultureInfo.InvariantCulture);
        using var lines = new MemoryStream();
        foreach (Dictionary<string, string?> record in records)
        {
            long start = lines.Length;
            if (record.ContainsKey(AddedField)) throw new ArgumentException($"the column name {AddedField} is reserved: rename it");
            WriteLine(lines, new(record) { [AddedField] = now });
            if (lines.Length - start > LargestRecord) throw new ArgumentException($"a record exceeds the limit of {LargestRecord} bytes");
        }

        if (lines.Length == 0) return;
        lock (access)
        {
            try
            {
                RandomAccess.Write(file.SafeFileHandle, lines.GetBuffer().AsSpan(0, (int)lines.Length), end);
                file.Flush(flushToDisk: true);
            }
            catch (IOException)
            {
                file.SetLength(end);
                throw;
            }

            end += lines.Length;
            firstRecord.TrySetResult();
        }
    }

    /// <summary>Deletes the records of at least this age, and any damaged lines. No enumeration may be under way.</summary>
    /// <returns>The number of deleted lines.</returns>
    public int Expire(TimeSpan age)
    {
        lock (access)
        {
            // A record without a time is no younger than the first one with a time, or than the last write.
            IEnumerable<DateTimeOffset?> times = ReadLines(0).Select(static line => FindTime(line.Record));
            DateTimeOffset undated = times.FirstOrDefault(static time => time is not null) ?? File.GetLastWriteTimeUtc(Path);
            DateTimeOffset now = clock.GetUtcNow();
            int expired = ReadLines(0).Count(line => !IsKept(line.Record));
            if (expired > 0) Rewrite(ReadLines(0).Select(static line => line.Record).Where(IsKept)!);
            return expired;

            bool IsKept(Dictionary<string, string?>? record) =>
                record is not null && age > TimeSpan.Zero && now - (FindTime(record) ?? undated) < age;
        }
    }

    /// <summary>Enumerates the records from a byte offset up to the present end. A damaged line gives null.</summary>
    /// <returns>Each record, and the offset of the next.</returns>
    public IEnumerable<(Dictionary<string, string?>? Record, long Next)> ReadFrom(long offset)
    {
        foreach ((Dictionary<string, string?>? record, long next) in ReadLines(offset))
        {
            record?.Remove(AddedField);
            yield return (record, next);
        }
    }

    public void Dispose() => file.Dispose();

    private IEnumerable<(Dictionary<string, string?>? Record, long Next)> ReadLines(long offset)
    {
        long limit;
        lock (access) limit = end;
        var buffer = new byte[64 << 10];
        while (offset < limit)
        {
            int filled = RandomAccess.Read(file.SafeFileHandle, buffer.AsSpan(0, (int)Math.Min(buffer.Length, limit - offset)), offset);
            if (filled == 0) throw new IOException($"{Path} was truncated while the device ran");
            int start = 0;
            for (int length; (length = buffer.AsSpan(start..filled).IndexOf((byte)'\n')) >= 0; start += length + 1)
            {
                yield return (Parse(buffer.AsSpan(start, length)), offset + start + length + 1);
            }

            if (start > 0) offset += start;
            else if (buffer.Length < LargestRecord) buffer = new byte[2 * buffer.Length];
            else offset += filled;
        }
    }

    private void Rewrite(IEnumerable<Dictionary<string, string?>> kept)
    {
        string path = Path;
        try
        {
            DeviceFiles.Write(path, Copy, ownerOnly: true);
        }
        finally
        {
            file.Dispose();
            file = Open(path);
            end = file.Length;
            if (end == 0) firstRecord = new(TaskCreationOptions.RunContinuationsAsynchronously);
        }

        void Copy(FileStream target)
        {
            foreach (Dictionary<string, string?> record in kept) WriteLine(target, record);
            // Windows cannot replace an open file.
            file.Dispose();
        }
    }

    private static FileStream Open(string path) => new(path, FileMode.Open, FileAccess.ReadWrite, FileShare.Read, bufferSize: 0);

    private static void WriteLine(Stream target, Dictionary<string, string?> record)
    {
        JsonSerializer.Serialize(target, record, RecordJson.Default.DictionaryStringString);
        target.WriteByte((byte)'\n');
    }

    private static DateTimeOffset? FindTime(Dictionary<string, string?>? record) =>
        DateTimeOffset.TryParse(record?.GetValueOrDefault(AddedField), CultureInfo.InvariantCulture, out DateTimeOffset time) ? time : null;

    private static Dictionary<string, string?>? Parse(ReadOnlySpan<byte> line)
    {
        try
        {
            return JsonSerializer.Deserialize(line, RecordJson.Default.DictionaryStringString);
        }
        catch (JsonException)
        {
            return null;
        }
    }

    [JsonSerializable(typeof(Dictionary<string, string?>))]
    private sealed partial class RecordJson : JsonSerializerContext;
}
