using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.TestKit;

namespace Skein.Data.Tests.Images;

public sealed class ArchiveExportTests : IDisposable
{
    private const int Patients = 10, FilesOfPatient = 9;

    private static readonly ImageTask OfTable = new() { Rules = DataRuleSet.Latest, Table = new(new(), "finding") };

    private readonly ScanFolder folder = new();

    private string Export => Path.Join(folder.Root, "export");

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("patient", "PAT#", 5)]
    [InlineData("folder", @".\export\PAT#\", 5)]
    [InlineData("PatientID", "planted#", 5)]
    [InlineData("StudyInstanceUID", "1.#.0", 5)]
    [InlineData("PatientID,SeriesInstanceUID", "planted#,1.#.2", 3)]
    [InlineData("series", "PAT#/ST1/SE3", 2)]
    [Trait("Tier", "Full")]
    public void Every_file_is_an_image_of_a_labeled_case_or_is_counted(string column, string cell, int slices)
    {
        TestArchive.Write(Export, Patients + 1);
        string table = WriteTable(column, cell);

        var prepared = new PreparedImages(table, OfTable);

        ImageEntry[] used = [.. prepared.Training.Scanned.Concat(prepared.Validation.Scanned).Select(static image => image.Entry)];
        Assert.True(OfTable.Table!.HasOnlyPaths(table));
        Assert.Equal(Patients * slices, used.Length);
        Assert.All(used, static image => Assert.Equal(FindPatient(image) % 2 == 0 ? "clear" : "tumor", image.Label));
        Assert.Equal(((Patients + 1) * FilesOfPatient) + 1, used.Length + CountUnused(prepared.Findings));
        Assert.DoesNotContain("planted", string.Concat(prepared.Notices), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(false, "1.#.2", "1.#.3")]
    [InlineData(true, "PAT#")]
    public void No_patient_is_on_both_sides(bool isAnonymous, params string[] cells)
    {
        TestArchive.Write(Export, Patients, isAnonymous ? KeepOnlyStudies : null);
        string table = WriteTable("case", cells);
        for (int seed = 0; seed < 4; seed++)
        {
            var prepared = new PreparedImages(table, OfTable with { Seed = seed });
            Assert.Empty(ListPatients(prepared.Training).Intersect(ListPatients(prepared.Validation)));
        }

        static IEnumerable<int> ListPatients(LabeledImages side) => side.Scanned.Select(static image => FindPatient(image.Entry));

        static void KeepOnlyStudies(TestDicom file)
        {
            file[TestDicom.PatientId] = "";
            file[TestArchive.StudyId] = file[TestDicom.SeriesId];
        }
    }

    [Theory]
    [InlineData("PAT99,tumor", "1 case without images")]
    [InlineData("PAT0,tumor", "so does an earlier row")]
    public void A_row_without_images_or_with_a_second_label_is_refused(string row, string message)
    {
        TestArchive.Write(Export, Patients);
        string table = WriteTable("patient", "PAT#");
        File.AppendAllText(table, row);

        Assert.Contains(message, Assert.Throws<InvalidDataException>(() => new PreparedImages(table, OfTable)).Message);
    }

    [Theory]
    [InlineData(6, 8)]
    [InlineData(7, 5)]
    public void Earlier_rules_keep_the_scouts_and_screens(int rules, int images)
    {
        TestArchive.Write(Path.Join(Export, "clear"), 3);
        TestArchive.Write(Path.Join(Export, "tumor"), 3);

        var prepared = new PreparedImages(Export, new() { Rules = new(rules), SkipBadImages = true });

        Assert.Equal(6 * images, prepared.Training.Classes.Count + prepared.Validation.Classes.Count);
    }

    [Theory]
    [InlineData("CT", "2", "", false)]
    [InlineData("CT", "2", "YES", true)]
    [InlineData("CR", "7", "NO", true)]
    [InlineData("US", "6.1", "", true)]
    [InlineData("DX", "1.1", "", true)]
    [InlineData("DX", "1.1", "NO", false)]
    public void An_image_that_may_show_text_is_learned_but_not_shown(string modality, string kind, string flag, bool mayShow)
    {
        var file = new TestDicom(1, 1, 0) { [TestDicom.Modality] = modality, [TestArchive.BurnedIn] = flag };
        file[TestArchive.SopClass] = TestArchive.Storage + kind;
        ImageEntry other = ScanFolder.ToEntry(new TestDicom(1, 1, 0) { [TestDicom.PatientId] = "other" }.Encode());
        ImageEntry truncated = ScanFolder.ToEntry(file.Encode()[..^14]);
        ImageEntry[] images = [ScanFolder.ToEntry(file.Encode()), other, truncated, new("preview.jpg", label: null)];

        Assert.Equal(images, ArchiveExport.RemoveExtras(images, notify: null));
        Assert.Equal([mayShow, false, true, true], images.Select(ArchiveExport.MayShowText));
    }

    [Theory]
    [InlineData("", "is a secondary capture")]
    [InlineData("237", "would displace all scouts")]
    [InlineData("7", null)]
    public void No_private_file_decides_whether_another_is_an_extra(string removedSeries, string? refusal)
    {
        TestArchive.Write(Export, patients: 1);
        foreach (char series in removedSeries) Directory.Delete($"{Export}/PAT0/ST1/SE{series}", recursive: true);
        var task = new ImageTask { Rules = DataRuleSet.Latest, IsolatesImages = true };
        var splits = new ImageSplits(Export, task, []);

        Exception? error = Record.Exception(() => splits.RemoveExtras(task, static _ => { }));

        if (refusal is null) Assert.Equal(5, splits.Training.Length);
        else Assert.Contains(refusal, error?.Message);
    }

    [Fact]
    public void No_preview_or_colored_rendering_is_shown_even_if_extras_are_kept()
    {
        var rendering = new TestDicom(1, 1, 0, 0, 0) { [TestDicom.Photometric] = "RGB", [TestDicom.Samples] = 3 };
        ImageEntry[] images = [ScanFolder.ToEntry(rendering.Encode()), new("preview.jpg", label: null)];

        ArchiveExport.Identify(images);

        Assert.Equal([true, true], images.Select(ArchiveExport.MayShowText));
    }

    [Fact]
    public void A_case_is_scored_and_predicted_by_the_mean_of_its_images()
    {
        // The brightness is the probability of a tumor. Only the last case is wrong, but so are five of the ten images.
        int[][] shades = [[0, 153, 153], [255, 102, 102], [51, 51, 51], [102]];
        foreach ((int one, int at) in shades.SelectMany(static (own, one) => own.Select((_, at) => (one, at))))
        {
            folder.Save($"{one}/{at}.png", TestImages.Encode(1, 1, (_, _) => TestImages.Gray(shades[one][at])));
        }

        folder.Save("labels.csv", [.. "case,finding\n0,clear\n1,tumor\n2,clear\n3,tumor\n"u8]);
        string table = Path.Join(folder.Root, "labels.csv");
        string output = Path.Join(folder.Root, "scores.csv");
        Target target = new PreparedImages(table, OfTable).Target;
        using var predictor = new ImagePredictor(new(1, 1, 1), target, static pixels => [.. pixels.SelectMany(ToProbabilities)]);

        TaskScore score = predictor.Score(table);
        predictor.Predict(table, output);

        Assert.Equal((0.5, 0.75), (score.Metrics["accuracy"], score.Metrics["case_accuracy"]));
        Assert.Equal(["0,clear", "1,tumor", "2,clear", "3,clear"], File.ReadLines(output).Skip(1).Select(static line => line[..7]));

        static float[] ToProbabilities(byte shade) => [1 - (shade / 255f), shade / 255f];
    }

    /// <summary>Adds up the counts of the notes about unused files.</summary>
    internal static int CountUnused(IEnumerable<Notice> notices) => notices.Sum(static one => Parse(one.Text, "^left out ([0-9]+) file"));

    private static int FindPatient(ImageEntry image) => Parse(image.Path, "PAT([0-9]+).ST1");

    private static int Parse(string text, string pattern) =>
        int.Parse($"0{Regex.Match(text, pattern).Groups[1]}", CultureInfo.InvariantCulture);

    private string WriteTable(string column, params string[] cells)
    {
        string table = Path.Join(folder.Root, "labels.csv");
        IEnumerable<string> rows =
            from patient in Enumerable.Range(0, Patients)
            from cell in cells
            select $"{cell.Replace("#", $"{patient}")},{(patient % 2 == 0 ? "clear" : "tumor")}";
        File.WriteAllLines(table, [$"{column},finding", .. rows]);
        return table;
    }
}
