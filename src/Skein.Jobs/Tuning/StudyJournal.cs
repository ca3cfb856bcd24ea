using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Migrations;
using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning;

/// <summary>
/// A study's <c>study.jsonl</c>: a <see cref="StudyHeader"/>, then a <see cref="Trial"/> per change, of which the last one counts. Every
/// line is flushed to the disk. The directory is locked until disposal. Not thread-safe.
/// </summary>
internal sealed class StudyJournal : IDisposable
{
    private const int LargestFile = 1 << 30;

    private static readonly JsonSerializerOptions Json = new(RunWriter.LogJson)
    {
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
    };

    private readonly List<Trial> trials = [];
    private readonly List<string> createdFolders = [];
    private RunDirectoryLock? held;
    private FileStream? file;
    private bool isUnused;
    private byte[]? rescored;

    private StudyJournal(string directory, JsonObject header) =>
        (Directory, Header) = (Path.TrimEndingDirectorySeparator(Path.GetFullPath(directory)), header);

    /// <summary>The study's absolute path.</summary>
    public string Directory { get; }

    /// <summary>The journal's first line: the stored one if the study is resumed.</summary>
    public JsonObject Header { get; private set; }

    /// <summary>The trials that the journal had when it was opened, by number.</summary>
    public IReadOnlyList<Trial> Trials => trials;

    private string FilePath => Path.Combine(Directory, RunFiles.Study);

    private string DefaultsPath => Path.Combine(Directory, StudyFiles.Defaults);

    /// <summary>Creates a study's journal, or opens it to resume.</summary>
    /// <exception cref="UsageException">The directory is in use or has something else. No file has changed.</exception>
    public static StudyJournal Open(Study study, JsonObject header)
    {
        if (study.Directory is "") throw new UsageException("--run-dir is empty: pass a directory");
        var journal = new StudyJournal(Usage.Of(() => LocalPath.Checked(study.Directory!, "--run-dir")), header);
        try
        {
            RunDirectoryLock.CheckAvailable(study.Directory!);
            // Before taking the lock, which creates files, and again after it, since another tuner may have just ended.
            journal.Read(study, header);
            for (string? folder = journal.Directory; !Path.Exists(folder); folder = Path.GetDirectoryName(folder))
            {
                journal.createdFolders.Add(folder!);
            }

            journal.held = RunDirectoryLock.Take(study.Directory!);
            journal.Begin(journal.Read(study, header), header);
            return journal;
        }
        catch (Exception error)
        {
            journal.Dispose();
            if (error is not (LaunchException or InvalidDataException)) throw;
            throw new UsageException(RunDirectoryLock.IsHeld(journal.Directory)
                ? $"the study {study.Directory} is in use by another tuner: wait until it ends, or choose another --run-dir"
                : error.Message);
        }
    }

    public void Append(Trial trial)
    {
        // Without its path, so that the study can be moved.
        file!.Write([.. JsonSerializer.SerializeToUtf8Bytes(trial with { RunDirectory = null }, Json), (byte)'\n']);
        file.Flush(flushToDisk: true);
        if (trial.State != TrialState.Running) isUnused = false;
    }

    /// <summary>Returns the record of the run with the default options; null if it has not begun.</summary>
    /// <exception cref="UsageException">It is damaged.</exception>
    public Trial? ReadDefaults()
    {
        if (!File.Exists(DefaultsPath)) return null;
        try
        {
            Trial? trial = JsonSerializer.Deserialize<Trial>(BoundedFile.ReadAllBytes(DefaultsPath), Json);
            return trial is { IsDefaults: true } ? trial : throw new JsonException();
        }
        catch (JsonException)
        {
            throw new UsageException($"{DefaultsPath} is damaged: restore the file, or pass --skip-defaults");
        }
    }

    public void WriteDefaults(Trial trial) =>
        DurableFile.Write(DefaultsPath, stream => JsonSerializer.Serialize(stream, trial with { RunDirectory = null }, Json));

    /// <summary>Removes a study that this instance has created, if no trial has ended or written anything.</summary>
    public void DiscardIfUnused()
    {
        if (!isUnused || HasTrialFolders()) return;
        try
        {
            file!.Dispose();
            foreach (string name in (string[])[RunFiles.Study, RunFiles.Status, StoredFormat.MarkerName, RunFiles.Lock])
            {
                File.Delete(Path.Combine(Directory, name));
            }

            foreach (string folder in createdFolders) System.IO.Directory.Delete(folder);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Something else is in the folder now. The error that ended the study is the one to report.
        }
    }

    public void Dispose()
    {
        file?.Dispose();
        held?.Dispose();
    }

    private void Begin(int? length, JsonObject header)
    {
        isUnused = length is null;
        if (isUnused) File.Delete(DefaultsPath);
        if (rescored is not null)
        {
            DurableFile.Write(FilePath, stream => stream.Write(rescored));
            NoticeLog.Raise(NoticeCode.ResumedStudy, "this study compared losses of different units; its trials are now ranked by rmse");
        }

        if (isUnused) DurableFile.Write(FilePath, stream => stream.Write([.. JsonSerializer.SerializeToUtf8Bytes(header), (byte)'\n']));
        file = new FileStream(FilePath, FileMode.Open, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
        if (length < file.Length) file.SetLength(length.Value);
        file.Seek(0, SeekOrigin.End);
    }

    /// <summary>Checks the directory and loads the trials.</summary>
    /// <returns>The length of the journal without a torn last line; null if there is no journal.</returns>
    private int? Read(Study study, JsonObject header)
    {
        trials.Clear();
        if (!File.Exists(FilePath))
        {
            return System.IO.Directory.Exists(Directory) && (RunReader.IsRun(Directory) || HasTrialFolders())
                ? throw new UsageException($"{study.Directory} holds a run or trials, but no {RunFiles.Study}: choose another --run-dir")
                : null;
        }

        ReadOnlySpan<byte> bytes = BoundedFile.ReadAllBytes(FilePath, LargestFile);
        StoredFormat.Study.Check(FilePath, bytes);
        if (!study.Resume)
        {
            throw new UsageException($"{study.Directory} has a study: continue it with --resume, or choose another --run-dir");
        }

        rescored = Rescore(bytes);
        if (rescored is not null) bytes = rescored;
        bytes = bytes[..(bytes.LastIndexOf((byte)'\n') + 1)];
        int number = 0;
        foreach (Range line in bytes[..Math.Max(0, bytes.Length - 1)].Split((byte)'\n'))
        {
            try
            {
                if (++number == 1) CheckHeader(JsonNode.Parse(bytes[line]), study, header);
                else Add(JsonSerializer.Deserialize<Trial>(bytes[line], Json), study);
            }
            catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException or FormatException
                or KeyNotFoundException)
            {
                throw new UsageException($"{FilePath}, line {number} is damaged: restore the file, or choose another --run-dir");
            }
        }

        return bytes.Length;
    }

    /// <summary>Returns the journal as <see cref="MixedLossStudy"/> corrects it; null if it needs no change.</summary>
    private byte[]? Rescore(ReadOnlySpan<byte> journal)
    {
        if (StudyFiles.Find(Directory) is not { IsRescored: true } study) return null;
        if (journal.StartsWith(Encoding.UTF8.GetBytes(study.Header.GetRawText()))) return null;
        IEnumerable<string> lines = study.Trials.Values.Prepend(study.Header).Select(static line => $"{line.GetRawText()}\n");
        return Encoding.UTF8.GetBytes(string.Concat(lines));
    }

    private void CheckHeader(JsonNode? line, Study study, JsonObject header)
    {
        if (line is not JsonObject stored || (string?)stored["format"] != StoredFormat.Study.Name) throw new JsonException();
        StudyHeader.CheckSame(stored, header, study.Directory!);
        Header = stored;
    }

    private void Add(Trial? trial, Study study)
    {
        int rungs = study.Scheduler?.Rungs ?? 1;
        if (trial is null || trial.Number < 0 || trial.Number > trials.Count || trial.Budget is not (> 0 and <= 1)
            || !Enum.IsDefined(trial.State) || !trial.Values.All(double.IsFinite)
            || trial.Values.Count > (trial.State is TrialState.Running or TrialState.Paused ? rungs - 1 : rungs)
            || (trial.Values.Count == 0 && trial.State is TrialState.Paused or TrialState.Completed))
        {
            throw new JsonException();
        }

        var parameters = new OrderedDictionary<string, object>();
        foreach (Dimension dimension in study.Space.Dimensions)
        {
            parameters[dimension.Name] = dimension.Find(ValueOf(trial.Parameters[dimension.Name] as JsonElement? ?? default))
                ?? throw new JsonException();
        }

        trial = trial with { Parameters = parameters };
        if (trial.Number == trials.Count) trials.Add(trial);
        else trials[trial.Number] = trial;
    }

    private static object ValueOf(JsonElement value) => value.ValueKind switch
    {
        JsonValueKind.Number => SpaceParser.Literal(value.GetRawText()),
        JsonValueKind.String => value.GetString()!,
        _ => value.GetBoolean(),
    };

    private bool HasTrialFolders() => System.IO.Directory.EnumerateDirectories(Directory).Any(static path =>
        int.TryParse(path[(path.LastIndexOf('-') + 1)..], out int number) && Path.GetFileName(path) == RunFiles.Trial(number));
}
