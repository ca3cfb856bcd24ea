namespace Skein.TestKit;

/// <summary>Writes the export of a hospital's archive: <c>PAT7/ST1/SE2/IM0</c>, with a scout, two screens and a report each.</summary>
public static class TestArchive
{
    public const int Side = 16, Slices = 3;
    public const uint ImageType = 0x0008_0008, SopClass = 0x0008_0016, StudyId = 0x0020_000D, BurnedIn = 0x0028_0301;
    public const string Storage = "1.2.840.10008.5.1.4.1.1.";

    /// <summary>Gives patient 7 the ID <c>planted7</c>, the series <c>1.7.2</c>, and <c>1.7.3</c> with one slice less.</summary>
    public static void Write(string folder, int patients, Action<TestDicom>? change = null)
    {
        var random = new Random(1);
        for (int patient = 0; patient < patients; patient++)
        {
            Save(patient, 1, 0, CreateImage(ImageType, @"ORIGINAL\PRIMARY\LOCALIZER"));
            for (int slice = 0; slice < Slices; slice++) Save(patient, 2, slice, CreateImage(TestDicom.Position, $@"0\0\{slice}"));
            for (int slice = 1; slice < Slices; slice++) Save(patient, 3, slice, CreateImage(TestDicom.Position, $@"0\0\{slice}"));
            Save(patient, 7, 0, CreateImage(SopClass, Storage + "7"));
            Save(patient, 8, 0, CreateImage(ImageType, @"DERIVED\SECONDARY\SCREEN SAVE"));
            Save(patient, 9, 0, new() { [SopClass] = Storage + "88.67" });
        }

        File.WriteAllText(Path.Join(folder, "DICOMDIR"), "");

        TestDicom CreateImage(uint tag, string value) =>
            new(Side, Side, [.. Enumerable.Range(0, Side * Side).Select(_ => random.Next(-1000, 1000))]) { [tag] = value };

        void Save(int patient, int series, int slice, TestDicom file)
        {
            file[TestDicom.PatientId] = $"planted{patient}";
            file[StudyId] = $"1.{patient}.0";
            file[TestDicom.SeriesId] = $"1.{patient}.{series}";
            change?.Invoke(file);
            DirectoryInfo place = Directory.CreateDirectory(Path.Join(folder, $"PAT{patient}", "ST1", $"SE{series}"));
            File.WriteAllBytes(Path.Join(place.FullName, $"IM{slice}"), file.Encode());
        }
    }
}
