//! Phrases of the server's log, in the languages of PostgreSQL's message catalogs. `lc_messages` stays the operator's
//! choice, since it is also the language of the errors that applications get.

/// One phrase in each language.
pub(super) struct LogPhrase(&'static [&'static str]);

pub(super) const FATAL: LogPhrase = LogPhrase(&[
    "FATAL",
    "FATALE",
    "ფატალური",
    "치명적오류",
    "ВАЖНО",
    "FATALT",
    "ФАТАЛЬНО",
    "致命错误",
]);
pub(super) const PANIC: LogPhrase = LogPhrase(&[
    "PANIC",
    "PANIK",
    "PANICO",
    "პანიკა",
    "손상",
    "ПАНИКА",
    "ПАНІКА",
    "比致命错误还过分的错误",
]);
pub(super) const STARTUP_PROCESS: LogPhrase = LogPhrase(&[
    "startup process",
    "Startprozess",
    "proceso de inicio",
    "processus de lancement",
    "avvio del processo",
    "起動プロセス",
    "გაშვების პროცესი",
    "시작 프로세스",
    "стартовый процесс",
    "uppstartprocess",
    "стартовий процес",
    "启动进程",
]);
pub(super) const TO_COLLECTOR: LogPhrase = LogPhrase(&[
    "redirecting log output to logging collector process",
    "Logausgabe wird an Logsammelprozess umgeleitet",
    "redirigiendo la salida del registro al proceso recolector de registro",
    "redirection des traces vers le processus de récupération des traces",
    "redirezione dell'output ti log al processo di raccolta dei log",
    "ログ出力をログ収集プロセスにリダイレクトしています",
    "ჟურნალის გამოტანის გადამისამართება ჟურნალის შემგროვებლის პროცესისკენ",
    "서버 로그를 로그 수집 프로세스로 보냅니다.",
    "передача вывода в протокол процессу сбора протоколов",
    "omdirigerar loggutmatning till logginsamlingsprocess",
    "переспрямовування виводу в протокол прочесу збирача протоколів",
    "日志输出重定向到日志收集进程",
]);

impl LogPhrase {
    pub(super) fn is_in(&self, text: &str) -> bool {
        self.0.iter().any(|phrase| text.contains(phrase))
    }

    pub(super) fn is_severity_of(&self, line: &str) -> bool {
        self.0.iter().any(|severity| line.contains(&format!("{severity}:  ")))
    }
}
