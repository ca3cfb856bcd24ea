using System.Reflection;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization.Metadata;
using Skein.Cli.Federated;
using Skein.Cli.Observability;
using Skein.Cli.Predict;
using Skein.Data.Prediction;
using Skein.Federated.Server;
using Skein.Jobs.Tuning;
using Skein.Training.CustomLoops.Check;

namespace Skein.Cli.Tests;

/// <summary>Writes the reference of the <c>--json</c> results from the serializer's view of their types, and their XML comments.</summary>
internal sealed class JsonPage
{
    private const string Introduction = """
        With `--json`, a command prints its result as one line of JSON, which is the last line of stdout. Progress goes to stderr.
        Check the [exit code](errors.md) first, because a command that fails may print no result.

        A field that does not apply is `null`, unless its description says that only some results have it. NaN and infinity are `null` too.
        A *map* is a JSON object whose keys are names, such as those of metrics.

        The results of `predict`, `evaluate` and `explain` have two more fields than their tables show. `notices` lists the
        [notes and warnings](notices.md), and `data_version` is present if the data is a Delta Lake table.
        The federated commands `status`, `partition`, `privacy` and `audit` add `notices` too.

        This page does not cover the other commands, such as `plan`, `export`, `generate`, `data`, `checkpoint` and `jobs`.
        Run such a command with `--json` to see its fields. The result of `skein plan` includes a [`training_plan`](#trainingplan).
        """;

    private static readonly Result[] Results =
    [
        new("skein train", typeof(TrainSummary), """
            The run directory keeps the same object as `summary.json`, and C# has it as `TrainSummary`. For your own data, most scripts need
            only `test_metrics`, `baseline_metrics`, `notices` and `model_directory`.

            `skein federated simulate` and `skein federated server` print this object too. Under differential privacy, every figure that
            epsilon does not cover is `null`. Such a result adds `privacy`, with the value of `--privacy`, and `noise_is_seeded`.
            """),
        new("skein tune", typeof(StudyResult), "C# has this object as `StudyResult`."),
        new("skein predict", typeof(PredictResult), "The predictions themselves are in the file of `--output`."),
        new("skein evaluate", typeof(EvaluateResult), "The fields depend on the model's task. Classification and regression have these:"),
        new(null, typeof(TaskEvaluateResult), "Forecasts, recommendations, anomalies, object detection and segmentation have these:"),
        new(null, typeof(LanguageEvaluateResult), "A language model has these:"),
        new("skein explain", typeof(ImportanceReport), "Skein measures a column's importance by shuffling that column among the rows."),
        new("skein launch --check", typeof(LoopCheckResult), "The verdict decides the exit code: 0, 3 or 1."),
        new("skein diagnose", typeof(DiagnoseResult), "The command exits with code 3 if `findings` is not empty."),
        new("skein federated client", typeof(DeviceResult), """
            This result is meant only for the owner of the site's data. C# has it as `DeviceResult`.
            With `--fetch`, the command prints a [`PublishedModel`](#publishedmodel) and its `notices` instead.
            """),
        new("skein federated status", typeof(CoordinatorStatus), "The result describes the progress of the running coordinator."),
        new("skein federated devices", typeof(DeviceStatus), """
            The result is a list with one such object for each device. With `--tickets`, it is instead an object whose field `tickets` lists
            the new tickets.
            """),
        new("skein federated partition", typeof(PartitionResult), "The result shows how the samples are divided among the clients."),
        new("skein federated privacy", typeof(PrivacyResult), "The result is the privacy cost of the training that the options describe."),
        new("skein federated audit", typeof(AuditResult), "The result has the figures that the audit has verified."),
    ];

    private static readonly Dictionary<Type, string> SimpleTypes = new()
    {
        [typeof(bool)] = "boolean",
        [typeof(int)] = "integer",
        [typeof(long)] = "integer",
        [typeof(float)] = "number",
        [typeof(double)] = "number",
        [typeof(string)] = "string",
        [typeof(DateTimeOffset)] = "ISO 8601 time",
        [typeof(JsonObject)] = "object",
        [typeof(object)] = "value",
    };

    private readonly MarkdownPage page = new("JSON results", "the commands' result types and their XML comments");

    /// <summary>The types of the objects inside the results, in the order of their first mention.</summary>
    private readonly List<Type> nested = [];

    public static string Write() => new JsonPage().WriteResults();

    private string WriteResults()
    {
        page.Add(Introduction);
        foreach (Result result in Results)
        {
            if (result.Heading is not null) page.AddHeading(2, result.Heading);
            page.Add(result.Introduction);
            AddFields(result.Type);
        }

        page.AddHeading(2, "Objects inside the results");
        // Describing one object may add further ones to the list.
        for (int index = 0; index < nested.Count; index++)
        {
            page.AddHeading(3, nested[index].Name);
            AddFields(nested[index]);
        }

        return page.ToString();
    }

    private void AddFields(Type type)
    {
        List<string[]> rows = [];
        foreach (JsonPropertyInfo field in TrainSummary.Json.GetTypeInfo(type).Properties.Where(static field => field.Get is not null))
        {
            string summary = XmlComments.ReadSummary((MemberInfo)field.AttributeProvider!);
            rows.Add([$"`{field.Name}`", DescribeType(field.PropertyType, isPlural: false), summary]);
        }

        page.AddTable(["Field", "Type", "Meaning"], rows);
    }

    private string DescribeType(Type declared, bool isPlural)
    {
        Type type = Nullable.GetUnderlyingType(declared) ?? declared;
        string ending = isPlural ? "s" : "";
        if (SimpleTypes.TryGetValue(type, out string? name)) return name + ending;
        if (type.IsEnum) return MarkdownPage.FormatCode(Enum.GetValues(type).Cast<object>().Select(NameValue));

        JsonTypeInfo shape = TrainSummary.Json.GetTypeInfo(type);
        return shape.Kind switch
        {
            JsonTypeInfoKind.Enumerable => $"list{ending} of {DescribeType(shape.ElementType!, isPlural: true)}",
            JsonTypeInfoKind.Dictionary => $"map{ending} of {DescribeType(shape.ElementType!, isPlural: true)}",
            JsonTypeInfoKind.Object => LinkToObject(type),
            _ => throw new NotSupportedException($"the manual has no name for the JSON of {type}"),
        };
    }

    private string LinkToObject(Type type)
    {
        if (!nested.Contains(type)) nested.Add(type);
        return $"[{type.Name}](#{MarkdownPage.NameAnchor(type.Name)})";
    }

    private static string NameValue(object value) => JsonSerializer.Serialize(value, TrainSummary.Json).Trim('"');

    /// <summary>A command's result. One without a heading is another form of the result before it.</summary>
    private sealed record Result(string? Heading, Type Type, string Introduction);
}
