namespace Skein.Core.Notices;

/// <summary>Adds notices to lists and callbacks, and reads them as strings.</summary>
internal static class NoticeExtensions
{
    public static void Add(this List<Notice> notices, NoticeCode code, string text) => notices.Add(new(code, text));

    public static void Invoke(this Action<Notice> notify, NoticeCode code, string text) => notify(new(code, text));

    public static Notice[] Reword(this IEnumerable<Notice> notices, Func<string, string> reword) =>
        [.. notices.Select(notice => notice with { Text = reword(notice.Text) })];

    public static string[] Texts(this IEnumerable<Notice> notices, NoticeLevel level) =>
        [.. from notice in notices where notice.Level == level select notice.Text];
}
