using System.CommandLine;
using System.Globalization;
using System.Text.Json.Nodes;
using Skein.Cli.Checkpoints;
using Skein.Data;
using Skein.Data.Csv;
using Skein.Data.Images;
using Skein.Data.Schemas;

namespace Skein.Cli.Data;

/// <summary><c>skein data</c>: shows and converts a table as Skein reads it, without loading LibTorch.</summary>
internal static class DataCommand
{
    private static readonly Argument<string> Source = new("DATA") { Description = "A table or images: file, folder, glob or s3:// URL" };
    private static readonly Argument<string> Output = new("OUTPUT") { Description = "A .parquet, .csv, .tsv or .jsonl file" };
    private static readonly Option<string?> Ignore = NewOption.Text("--ignore", "A,B", "Columns to leave out");
    private static readonly Option<string[]> Types = JobFlags.Get<string[]>("--column");
    private static readonly Option[] Drafting = [JobFlags.Get("--target"), JobFlags.Federated("--task"), JobFlags.Get("--image-size")];
    private static readonly Option<string?> WriteSchema = NewOption.Text(
        "--write-schema", "FILE", "Write a first schema for skein federated server --schema; a table needs --target");

    public static Command Create() => new("data", "Inspect and convert tables")
    {
        Create(InspectCommand(), Inspect),
        Create(new("convert", "Write a table, as Skein reads it, as Parquet, CSV or JSON Lines") { Source, Output }, Convert),
    };

    private static Command InspectCommand()
    {
        var command = new Command("inspect", "Show a table's columns, their inferred types and statistics") { Source, WriteSchema };
        foreach (Option option in Drafting.Append(ExampleInspection.Model).Concat(ExampleInspection.Flags)) command.Add(option);
        return command;
    }

    /// <summary>Writes the schema, if one is asked for, and returns it.</summary>
    private static DataSchema? DraftSchema(ParseResult parsed)
    {
        if (parsed.GetValue(WriteSchema) is not { } path)
        {
            return Drafting.FirstOrDefault(parsed.IsWritten) is { } useless
                ? throw new UsageException($"{useless.Name} requires {WriteSchema.Name}")
                : null;
        }

        string[]? ignored = parsed.GetValue(Ignore) is { } names ? [names] : null;
        DataSchema schema = SchemaFiles.Draft(JobFlags.Read(parsed) with { Ignore = ignored }, parsed.GetRequiredValue(Source));
        SchemaFiles.Write(schema, path);
        return schema;
    }

    private static Command Create(Command command, Action<ParseResult> run)
    {
        foreach (Option option in (Option[])[Types, Ignore, .. TableFlags.All, CheckpointPlace.Endpoint]) command.Add(option);
        command.SetAction(parsed =>
        {
            try
            {
                run(parsed);
            }
            catch (Exception error) when (error is InvalidDataException or FileNotFoundException or FormatException or ArgumentException)
            {
                throw new UsageException(error is ArgumentException { ParamName: { } name }
                    ? error.Message.Replace($" (Parameter '{name}')", "")
                    : error.Message);
            }
        });
        return command;
    }

    private static (Table Table, TableProfile Profile) Open(ParseResult parsed)
    {
        IReadOnlyDictionary<string, ColumnType> types = ColumnTypes.ParseOverrides(parsed.GetValue(Types) ?? []);
        string[]? ignored = parsed.GetValue(Ignore)?.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries);
        S3Data.Register(parsed.GetValue(CheckpointPlace.Endpoint));
        string source = parsed.GetRequiredValue(Source);
        Table table = ImageSet.Holds(source) ? ImageSet.ToTable(source) : Table.Open(source, TableFlags.Read(parsed));
        TableProfile profile = TableProfile.Infer(table, types, ignored);
        foreach (Notice notice in profile.Findings) NoticeLog.Raise(notice);
        return (table, profile);
    }

    private static void Inspect(ParseResult parsed)
    {
        if (ExampleInspection.Print(parsed, parsed.GetRequiredValue(Source), [WriteSchema, Types, Ignore, .. Drafting])) return;
        if (DraftSchema(parsed) is { Image: { } shape } images)
        {
            Print(parsed, JsonNode.Parse(images.ToJson())!.AsObject(), [$"{shape} images of {string.Join(", ", images.Target.Values)}"]);
            return;
        }

        (Table table, TableProfile profile) = Open(parsed);
        var result = new JsonObject
        {
            ["rows"] = profile.Rows,
            ["skipped_rows"] = profile.SkippedRows,
            ["columns"] = new JsonArray([.. profile.Columns.Select(ToJson)]),
        };
        string[][] rows = [["column", "type", "missing", "distinct", "min", "mean", "max"], .. profile.Columns.Select(static column => new[]
        {
            CellText.Quote(column.Name)[1..^1], column.Type.ToName(), $"{column.Missing:N0}", $"{column.Distinct:N0}",
            Show(column.Min), Show(column.Mean), Show(column.Max),
        })];
        string files = table.Files.Count > 1 ? $" in {table.Files.Count} files" : "";
        Print(parsed, result,
            [$"{table.Name}: {profile.Rows:N0} rows, {profile.Columns.Count:N0} columns{files}", "", .. CheckpointCommand.Columns(rows)]);

        static string Show(double? value) => value?.ToString("G7", CultureInfo.InvariantCulture) ?? "";
    }

    private static void Convert(ParseResult parsed)
    {
        string output = parsed.GetRequiredValue(Output);
        TableWriter.CheckPath(output);
        (Table table, TableProfile profile) = Open(parsed);
        long rows = TableWriter.Convert(table, profile, output);
        Print(parsed, new() { ["rows"] = rows, ["skipped_rows"] = profile.SkippedRows, ["output"] = output },
            [$"wrote {rows:N0} rows to {output}"]);
    }

    private static JsonNode ToJson(ColumnProfile column)
    {
        var json = new JsonObject
        {
            ["name"] = column.Name,
            ["type"] = column.Type.ToName(),
            ["missing"] = column.Missing,
            ["distinct"] = column.Distinct
        };
        if (column.Type == ColumnType.Number || column.Min is not null)
        {
            (json["min"], json["max"], json["mean"]) = (column.Min, column.Max, column.Mean);
        }

        return json;
    }

    private static void Print(ParseResult parsed, JsonObject result, string[] lines) =>
        Console.WriteLine(parsed.GetValue(CommonOptions.Json) ? result.ToJsonString() : string.Join('\n', lines));
}
