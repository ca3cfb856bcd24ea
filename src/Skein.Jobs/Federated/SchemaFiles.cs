using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Data.Schemas;

namespace Skein.Jobs;

/// <summary>Reads, drafts and writes a federation's schema.</summary>
internal static class SchemaFiles
{
    /// <summary>The options that only <see cref="Draft"/> uses.</summary>
    public static IReadOnlyList<string> DraftOptions { get; } = ["--target", "--task", "--image-size", "--ignore", "--column"];

    /// <exception cref="UsageException">The file is missing or invalid.</exception>
    public static DataSchema Load(string path) => Refusing(() => DataSchema.Load(path));

    /// <summary>Drafts the schema of a table or of images.</summary>
    /// <exception cref="UsageException">The data is bad, or an option does not suit it.</exception>
    public static DataSchema Draft(JobSpec spec, string data) => Refusing(() =>
    {
        TableOptions options = DataChoice.ReadingOptions(spec);
        if (ImageSet.Holds(data))
        {
            return DataSchema.Infer(data, new ImageTask { Size = spec.ImageSize, SkipBadImages = options.SkipBadRows });
        }

        Table table = Table.Open(data, options);
        string target = spec.Target
            ?? throw new UsageException(
                $"pass --target with the column of {data} to predict: {string.Join(", ", table.ColumnNames.Take(40))}");
        return DataSchema.Infer(table, new TableTask(target)
        {
            IsClassification = spec.Task is { } task
                ? Usage.OneOf("task", task, ["classification", "regression"]) == "classification"
                : null,
            Ignore = [.. (spec.Ignore ?? []).SelectMany(names => table.FindColumn(names) is null ? Split(names) : [names])],
            ColumnTypes = ColumnTypes.ParseOverrides(spec.Columns ?? []),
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
        Messages.Inform($"wrote {path}, which discloses {disclosed}. No privacy guarantee covers it: review it before you share it.");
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
