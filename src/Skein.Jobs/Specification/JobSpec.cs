using System.Text;
using System.Text.Json;
using Skein.Jobs.Federated;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs;

/// <summary>
/// Describes a training run: everything that <c>skein train</c> takes, as an immutable value. Each property corresponds to the flag of the
/// same name, and null selects that flag's default. A specification holds no secret; those come from the environment.
/// </summary>
public sealed partial record JobSpec
{
    /// <summary>The environment variable that passes a specification, as JSON, to a <c>skein train</c> process.</summary>
    public const string Variable = "SKEIN_JOB_SPEC";

    /// <summary>The environment variable that passes the values without a flag, as JSON, to the nodes of a cluster.</summary>
    internal const string StoredVariable = "SKEIN_JOB_STORED";

    internal const string FormatName = "skein-job", FederatedKey = "federated";

    internal static StoredFormat Format { get; } = new(FormatName, 1);

    /// <summary>Reads a JSON or YAML file of at most 1 MiB. Relative paths in it are relative to the working directory.</summary>
    /// <exception cref="UsageException">The file is missing or invalid; the message names the line and the key.</exception>
    public static JobSpec Load(string path) => Migrations.DataRules.Drop(JobFile.Load(path));

    /// <summary>Parses JSON or YAML text.</summary>
    /// <param name="text">The specification.</param>
    /// <param name="source">The name by which error messages refer to the text.</param>
    /// <exception cref="UsageException">The text is invalid; the message names the line and the key.</exception>
    public static JobSpec Parse(string text, string source = "the job specification")
    {
        ArgumentNullException.ThrowIfNull(text);
        return Migrations.DataRules.Drop(JobFile.Parse(text, source));
    }

    /// <summary>Returns a copy with one option changed.</summary>
    /// <param name="option">
    /// The option's name: <c>learning-rate</c>, <c>--learning-rate</c> or <c>learning_rate</c>; <c>set.NAME</c> for a workload's setting.
    /// </param>
    /// <param name="value">A value of the option's type, or its text as on the command line. Null restores the default.</param>
    /// <exception cref="UsageException">The option is unknown, or the value has the wrong type.</exception>
    public JobSpec With(string option, object? value)
    {
        ArgumentNullException.ThrowIfNull(option);
        if (option.StartsWith(SettingPrefix, StringComparison.Ordinal)) return this with { Set = Assign(Set, SettingPrefix) };
        if (NamesTreeOption(option)) return this with { TreeOptions = Assign(TreeOptions, TreeOptionPrefix) };

        JobOption named = JobOption.Get(option);
        if (named.Name == Migrations.DataRules.Option && value is not null)
        {
            throw new UsageException($"{option} cannot be set, because only a resumed run has other rules than today's: remove it");
        }

        JobSpec copy = this with { };
        named.SetValue(copy, value);
        // Changing one of the resolved values or of the workload's settings keeps the others.
        bool addsValues = Resolved is not null && copy.Resolved is not null && copy.Resolved != Resolved;
        if (addsValues) return copy with { Resolved = $"{Resolved},{copy.Resolved}" };
        return Set is null || copy.Set is null || copy.Set == Set ? copy : copy with { Set = [.. Set, .. copy.Set] };

        string[]? Assign(IReadOnlyList<string>? assignments, string prefix) => ($"{option[prefix.Length..]}=", value) switch
        {
            (var name, null) => assignments?.Where(other => !other.StartsWith(name, StringComparison.Ordinal)).ToArray(),
            (var name, _) => [.. assignments ?? [], FormattableString.Invariant($"{name}{value}")],
        };
    }

    /// <summary>Checks the options against each other and the workload, without loading LibTorch or data.</summary>
    /// <exception cref="UsageException">A value is unknown or out of range, or two options conflict.</exception>
    public void Validate() => JobBoundary.OfSpec.Run(() =>
    {
        if (StrategyTable.IsFederated(Strategy)) FederatedTraining.Validate(this);
        else JobResolver.Validate(this);
    });

    /// <summary>Returns the options that are set as a JSON object, which <see cref="Parse"/> and <c>--config</c> read.</summary>
    public string ToJson()
    {
        using var bytes = new MemoryStream();
        using (var json = new Utf8JsonWriter(bytes, new JsonWriterOptions { Indented = true }))
        {
            json.WriteStartObject();
            json.WriteString("format", FormatName);
            json.WriteNumber("version", Format.Version);
            foreach (JobOption option in JobOption.All.Except(JobOption.FederatedSection)) option.Write(json, this);
            if (Federated is { } section)
            {
                json.WriteStartObject(FederatedKey);
                foreach ((string name, string value) in section) json.WriteString(JobOption.KeyOf(name), value);
                json.WriteEndObject();
            }

            json.WriteEndObject();
        }

        return $"{Encoding.UTF8.GetString(bytes.ToArray())}\n";
    }

    /// <summary>Writes <see cref="ToJson"/> to a file, atomically.</summary>
    public void Save(string path) => DurableFile.Write(path, file => file.Write(Encoding.UTF8.GetBytes(ToJson())));

    /// <summary>
    /// Returns the specification that repeats this run from any directory: paths are absolute, and the options that tie it to one
    /// execution, such as <see cref="RunDirectory"/> and <see cref="Resume"/>, are removed.
    /// </summary>
    public JobSpec ToRepeatable()
    {
        bool readsS3 = DataChoice.UsesEndpoint(this) || BucketService.UsesEndpoint(ResumeFrom);
        JobSpec copy = this with { S3Endpoint = readsS3 ? S3Endpoint : null, Model = PretrainedChoice.PathOf(this) ?? Model };
        copy = PretrainedChoice.LocateTokenizer(copy);
        foreach (JobOption option in JobOption.All)
        {
            if (!option.IsRecorded) option.SetValue(copy, null);
            else if (option.IsPath && option.ValueIn(this) is string path) option.SetValue(copy, Absolute(path));
        }

        return Workload is null || Workloads.Workload.Find(Workload) is not null ? copy : copy with { Workload = Absolute(Workload) };

        static string Absolute(string path) => path.Length > 0 && LocalPath.SchemeOf(path) is null ? Path.GetFullPath(path) : path;
    }

    internal bool Has(string option) => Has(JobOption.Get(option));

    // A flag that is turned off asks for nothing, so every strategy and task accepts it.
    internal bool Has(JobOption option) => option.ValueIn(this) is not (null or false);

    /// <summary>Returns a copy in which the options have their defaults.</summary>
    internal JobSpec Without(IEnumerable<JobOption> options) =>
        options.Aggregate(this, static (spec, option) => spec.With(option.Name, null));

    /// <summary>Checks those of the options that are set against their declarations.</summary>
    /// <exception cref="UsageException">A value is unknown or out of range, or an option lacks the one that it needs.</exception>
    internal JobSpec Check(IEnumerable<JobOption> options)
    {
        foreach (JobOption option in options.Where(Has))
        {
            string? needs = option.Declared.Needs;
            if (needs is not null && !Has(needs.Split(' ', ',')[0])) throw new UsageException($"{option.Name} needs {needs}");
            option.Check(option.ValueIn(this)!);
        }

        return this;
    }

    /// <inheritdoc cref="Check(IEnumerable{JobOption})"/>
    internal JobSpec Check(params string[] options) => Check(options.Select(JobOption.Get));
}
