using System.CommandLine;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;

namespace Skein.Cli.Data;

/// <summary>The options that read a federation's schema, or draft one from data.</summary>
internal static class SchemaSyntax
{
    public static readonly Option<string?> Schema = NewOption.Text(
        "--schema", "FILE", "Train on the partners' own tables or images, as this schema describes them (see skein data inspect)");

    private static readonly Option<string?> Target = JobFlags.Get<string?>("--target");
    private static readonly Option<string?> Task = NewOption.Text(
        "--task", "TASK", "What to learn: classification or regression [default: inferred from the target]");
    private static readonly Option<int?> ImageSize = JobFlags.Get<int?>("--image-size");

    /// <summary>The options of <see cref="Infer"/>, apart from those of the columns.</summary>
    public static IReadOnlyList<Option> InferenceOptions { get; } = [Target, Task, ImageSize];

    /// <summary>Returns the schema that <c>--schema</c> names; null if it is not given.</summary>
    public static DataSchema? Read(ParseResult parsed) =>
        parsed.GetValue(Schema) is { } path ? Refusing(() => DataSchema.Load(path)) : null;

    /// <summary>Drafts the schema of a table or of images.</summary>
    /// <param name="parsed">Has <see cref="InferenceOptions"/> and the <see cref="TableFlags"/>.</param>
    /// <param name="data">The path of the data.</param>
    /// <param name="ignored">The columns to leave out; an entry may list several, separated by commas.</param>
    /// <param name="types">The values of <c>--column</c>.</param>
    /// <exception cref="UsageException">The data is bad, or an option does not suit it.</exception>
    public static DataSchema Infer(ParseResult parsed, string data, string[] ignored, string[] types) => Refusing(() =>
    {
        TableOptions options = TableFlags.Read(parsed);
        if (ImageSet.Holds(data))
        {
            return DataSchema.Infer(data, new ImageTask { Size = parsed.GetValue(ImageSize), SkipBadImages = options.SkipBadRows });
        }

        Table table = Table.Open(data, options);
        string target = parsed.GetValue(Target)
            ?? throw new UsageException(
                $"pass --target with the column of {data} to predict: {string.Join(", ", table.ColumnNames.Take(40))}");
        return DataSchema.Infer(table, new TableTask(target)
        {
            IsClassification = parsed.GetValue(Task) is { } task
                ? Usage.OneOf("task", task, ["classification", "regression"]) == "classification"
                : null,
            Ignore = [.. ignored.SelectMany(names => table.FindColumn(names) is null ? Split(names) : [names])],
            ColumnTypes = ColumnTypes.ParseOverrides(types),
        });

        static string[] Split(string names) => names.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries);
    });

    /// <summary>Writes a schema, unless that would replace a file of another kind, and says what it discloses.</summary>
    /// <exception cref="UsageException">The file cannot be written.</exception>
    public static void Write(DataSchema schema, string path)
    {
        if (Refusing(() => new FileInfo(path) is { Exists: true, Length: > 0 } file
            && (file.Length > DataSchema.SizeLimit || !File.ReadAllText(path).Contains("skein-schema", StringComparison.Ordinal))))
        {
            throw new UsageException($"{path} exists and is not a schema: choose another name");
        }

        Refusing(() =>
        {
            schema.Save(path);
            return path;
        });
        string disclosed = schema.Image is null
            ? "the columns' names and types, all labels, a rounded range of each number and date column, and every category and word that "
                + $"occurs in {schema.MinimumCount} or more rows"
            : "the classes, the size of the images and whether they are gray";
        Console.Error.WriteLine(
            $"wrote {path}, which discloses {disclosed}. No privacy guarantee covers it: review it before you share it.");
    }

    private static T Refusing<T>(Func<T> work)
    {
        try
        {
            return Usage.Of(work);
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            throw new UsageException(error.Message);
        }
    }
}
