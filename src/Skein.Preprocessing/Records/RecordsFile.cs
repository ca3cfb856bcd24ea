namespace Skein.Preprocessing.Records;

/// <summary>The CSV copy of a program's rows. Workers know only its path, so its name and files beside it say what CSV cannot.</summary>
internal static class RecordsFile
{
    public const string Extension = ".skein-records.csv";

    /// <summary>Returns whether a file is such a copy, in which every row is data.</summary>
    public static bool Is(string path) => path.EndsWith(Extension, StringComparison.Ordinal);

    /// <summary>Returns the path of the file that lists the columns which are declared as strings, one on each line.</summary>
    public static string StringsPath(string path) => Path.ChangeExtension(path, ".strings");

    /// <summary>Returns those columns; none for any other file.</summary>
    public static string[] ReadStrings(string path) =>
        Is(path) && File.Exists(StringsPath(path)) ? File.ReadAllLines(StringsPath(path)) : [];

    /// <summary>Like <see cref="StringsPath"/>, for the columns of times, which the copy holds as seconds.</summary>
    public static string TimesPath(string path) => Path.ChangeExtension(path, ".times");

    /// <summary>Returns those columns; none for any other file.</summary>
    public static string[] ReadTimes(string path) => Is(path) && File.Exists(TimesPath(path)) ? File.ReadAllLines(TimesPath(path)) : [];
}
