using System.Globalization;
using System.IO.Compression;
using System.Numerics;
using System.Reflection;
using System.Reflection.Emit;
using System.Security;
using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Microsoft.Data.Sqlite;

namespace Skein.Cli.Tests.Formats;

/// <summary>A seeded table of awkward but ordinary values, and its copies in every format. No code of Skein writes them.</summary>
internal sealed class AwkwardTable
{
    public const string Target = "y";

    private readonly AwkwardColumn[] columns;

    public AwkwardTable(int seed, int rows)
    {
        var random = new Random(seed);
        columns = [.. AwkwardColumn.All, new(Target, null, DoubleType.Default, static random => Math.Round(random.NextDouble(), 3))];
        Records = new Dictionary<string, object?>[rows];
        for (int row = 0; row < rows; row++) Records[row] = columns.ToDictionary(static one => one.Name, one => one.Draw(random));
    }

    public Dictionary<string, object?>[] Records { get; }

    /// <summary>Returns the column as Delta Lake holds it, which has no unsigned integers, times of day or durations.</summary>
    public static AwkwardColumn InDelta(AwkwardColumn column) => column.Type switch
    {
        UInt64Type => column with { Type = new Decimal128Type(20, 0) },
        Time64Type or DurationType => column with { Type = StringType.Default },
        _ => column,
    };

    public object?[] ValuesOf(AwkwardColumn column) => System.Array.ConvertAll(Records, record => record[column.Name]);

    /// <summary>Returns the rows as objects of a generated class, which has a typed property for each column.</summary>
    public System.Array CreateObjects()
    {
        var assembly = AssemblyBuilder.DefineDynamicAssembly(new("AwkwardRows"), AssemblyBuilderAccess.Run);
        TypeBuilder builder = assembly.DefineDynamicModule("AwkwardRows").DefineType("AwkwardRow", TypeAttributes.Public);
        foreach (AwkwardColumn column in columns) DefineProperty(builder, column.Name, ValuesOf(column));
        Type type = builder.CreateType();
        var rows = System.Array.CreateInstance(type, Records.Length);
        foreach ((int index, Dictionary<string, object?> record) in Records.Index())
        {
            object row = Activator.CreateInstance(type)!;
            foreach ((string name, object? value) in record)
            {
                type.GetField($"_{name}", BindingFlags.Instance | BindingFlags.NonPublic)!.SetValue(row, value);
            }

            rows.SetValue(row, index);
        }

        return rows;
    }

    /// <summary>Writes the table in every file format, and returns the paths.</summary>
    public string[] WriteFiles(string folder) =>
    [
        WriteCsv(Path.Join(folder, "t.csv")), WriteJson(Path.Join(folder, "t.jsonl")),
        WriteParquet(Path.Join(folder, "t.parquet"), columns), WriteArrow(Path.Join(folder, "t.arrow")),
        WriteDelta(Path.Join(folder, "delta")), WriteExcel(Path.Join(folder, "t.xlsx")),
    ];

    /// <summary>Fills a database's table <c>t</c>. SQLite keeps dates, and integers beyond int64, as text.</summary>
    public void Fill(SqliteConnection connection)
    {
        using SqliteCommand command = connection.CreateCommand();
        command.CommandText = $"CREATE TABLE t ({string.Join(',', columns.Select(static column => column.Name))})";
        command.ExecuteNonQuery();
        command.CommandText = $"INSERT INTO t VALUES ({string.Join(',', columns.Select(static column => $"@{column.Name}"))})";
        foreach (Dictionary<string, object?> record in Records)
        {
            command.Parameters.Clear();
            foreach (AwkwardColumn column in columns)
            {
                command.Parameters.AddWithValue(column.Name, record[column.Name] switch
                {
                    decimal amount when column.Role == "number" => (double)amount,
                    decimal or ulong or BigInteger => column.Spell(record[column.Name]),
                    var other => other ?? DBNull.Value,
                });
            }

            command.ExecuteNonQuery();
        }
    }

    private static void DefineProperty(TypeBuilder owner, string name, object?[] values)
    {
        Type type = values.OfType<object>().First().GetType();
        if (type.IsValueType && values.Contains(null)) type = typeof(Nullable<>).MakeGenericType(type);
        FieldBuilder field = owner.DefineField($"_{name}", type, FieldAttributes.Private);
        MethodBuilder getter = owner.DefineMethod($"get_{name}", MethodAttributes.Public | MethodAttributes.SpecialName, type, null);
        ILGenerator code = getter.GetILGenerator();
        code.Emit(OpCodes.Ldarg_0);
        code.Emit(OpCodes.Ldfld, field);
        code.Emit(OpCodes.Ret);
        owner.DefineProperty(name, PropertyAttributes.None, CallingConventions.HasThis, type, null).SetGetMethod(getter);
    }

    private static string NameInDelta(IArrowType type) => type switch
    {
        Int64Type => "long",
        DoubleType => "double",
        Decimal128Type number => $"decimal({number.Precision},{number.Scale})",
        Date32Type => "date",
        TimestampType => "timestamp_ntz",
        _ => "string",
    };

    private RecordBatch ToBatch(AwkwardColumn[] stored) => new(
        new(stored.Select(static column => new Field(column.Name, column.Type, nullable: true)), null),
        stored.Select(column => column.ToArrow(ValuesOf(column))), Records.Length);

    private string WriteCsv(string path)
    {
        IEnumerable<string> rows = Records.Select(record => string.Join(',', columns.Select(one => Quote(one.Spell(record[one.Name])))));
        File.WriteAllLines(path, rows.Prepend(string.Join(',', columns.Select(static column => column.Name))));
        return path;

        static string? Quote(string? cell) => cell?.Contains(',') == true ? $"\"{cell}\"" : cell;
    }

    private string WriteJson(string path)
    {
        File.WriteAllLines(path, Records.Select(record =>
            $"{{{string.Join(',', columns.Select(column => $"\"{column.Name}\":{column.ToJson(record[column.Name])}"))}}}"));
        return path;
    }

    private string WriteParquet(string path, AwkwardColumn[] stored)
    {
        using RecordBatch batch = ToBatch(stored);
        // Parquet's own types have no durations.
        using var builder = new ParquetSharp.Arrow.ArrowWriterPropertiesBuilder();
        using ParquetSharp.Arrow.ArrowWriterProperties withSchema = builder.StoreSchema().Build();
        using var writer = new ParquetSharp.Arrow.FileWriter(path, batch.Schema, arrowProperties: withSchema);
        writer.WriteRecordBatch(batch, chunkSize: 64);
        writer.Close();
        return path;
    }

    private string WriteArrow(string path)
    {
        using RecordBatch batch = ToBatch(columns);
        using var writer = new ArrowFileWriter(File.Create(path), batch.Schema);
        writer.WriteRecordBatch(batch);
        writer.WriteEnd();
        return path;
    }

    private string WriteDelta(string path)
    {
        AwkwardColumn[] stored = System.Array.ConvertAll(columns, InDelta);
        string log = Directory.CreateDirectory(Path.Join(path, "_delta_log")).FullName;
        long size = new FileInfo(WriteParquet(Path.Join(path, "part-0.parquet"), stored)).Length;
        var fields =
            stored.Select(static one => new { name = one.Name, type = NameInDelta(one.Type), nullable = true, metadata = new { } });
        string schemaString = JsonSerializer.Serialize(new { type = "struct", fields });
        string[] features = ["timestampNtz"];
        object[] actions =
        [
            new { protocol = new { minReaderVersion = 3, minWriterVersion = 7, readerFeatures = features, writerFeatures = features } },
            new { metaData = new { id = "t", schemaString, partitionColumns = System.Array.Empty<string>(), configuration = new { } } },
            new { add = new { path = "part-0.parquet", partitionValues = new { }, size, dataChange = true } },
        ];
        File.WriteAllLines(Path.Join(log, $"{0:D20}.json"), actions.Select(static action => JsonSerializer.Serialize(action)));
        return path;
    }

    // Excel has numbers of up to 15 digits, so long keys are text.
    private string WriteExcel(string path)
    {
        IEnumerable<string> rows = Records.Select(record => string.Concat(columns.Select(column => ToCell(column, record[column.Name]))))
            .Prepend(string.Concat(columns.Select(static column => ToCell(column, column.Name))));
        return WriteWorkbook(path, rows);

        static string ToCell(AwkwardColumn column, object? value) => value switch
        {
            null => "<c/>",
            double or decimal when Math.Abs(Convert.ToDouble(value, CultureInfo.InvariantCulture)) < 1e15 =>
                $"<c><v>{column.Spell(value)}</v></c>",
            _ => $"""<c t="inlineStr"><is><t xml:space="preserve">{SecurityElement.Escape(column.Spell(value))}</t></is></c>""",
        };
    }

    /// <summary>Writes one sheet, given the XML of each row's cells.</summary>
    public static string WriteWorkbook(string path, IEnumerable<string> rows)
    {
        const string Main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
        const string Links = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
        using ZipArchive zip = ZipFile.Open(path, ZipArchiveMode.Create);
        Add("xl/workbook.xml", $"""
            <workbook xmlns="{Main}" xmlns:r="{Links}"><sheets><sheet name="Data" sheetId="1" r:id="rId1"/></sheets></workbook>
            """);
        Add("xl/_rels/workbook.xml.rels", $"""
            <Relationships xmlns="http://schemas.openxmlformats.org/package/2006/relationships">
            <Relationship Id="rId1" Type="{Links}/worksheet" Target="worksheets/sheet1.xml"/></Relationships>
            """);
        Add("xl/worksheets/sheet1.xml", $"""
            <worksheet xmlns="{Main}"><sheetData>{string.Concat(rows.Select(static row => $"<row>{row}</row>"))}</sheetData></worksheet>
            """);
        return path;

        void Add(string name, string xml)
        {
            using var writer = new StreamWriter(zip.CreateEntry(name).Open());
            writer.Write(xml);
        }
    }
}
